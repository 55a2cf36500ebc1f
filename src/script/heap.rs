//! The functions, variables and tables of a loaded library, as a graph for the analysis.
//!
//! Reading what the library's top level has built, instead of analyzing its code, covers every way to build it: loops,
//! factories of functions, and modules in tables.

use std::collections::HashMap;
use std::ffi::c_void;

use mlua::{LightUserData, Lua, Table, Value};

use super::environments::replace_upvalue;

/// Table entries and bytes of bytecode that are read at most. A larger library counts as stateful.
const SIZE_MAX: usize = 4 << 20;

/// What each object adds to that size.
const OBJECT_SIZE: usize = 32;

/// A node of the graph. It refers to others by index; immutable values, such as strings, are left out.
#[derive(Debug)]
pub(super) enum Object {
    /// A Lua function. Its upvalues are variables.
    Function { dump: Vec<u8>, upvalues: Vec<usize> },
    /// A local variable that functions have captured.
    Variable(Option<usize>),
    Table {
        /// Each value, with its key if that is a string.
        values: Vec<(Option<Vec<u8>>, usize)>,
        keys: Vec<usize>,
    },
    /// A C function that keeps state, as from `string.gmatch`.
    Iterator,
}

impl Object {
    /// The objects that it refers to.
    pub fn references(&self) -> Vec<usize> {
        match self {
            Object::Function { upvalues, .. } => upvalues.clone(),
            Object::Variable(value) => value.iter().copied().collect(),
            Object::Table { values, keys } => values
                .iter()
                .map(|(_, value)| value)
                .chain(keys)
                .copied()
                .collect(),
            Object::Iterator => Vec::new(),
        }
    }
}

/// All objects that the functions of a library can reach.
#[derive(Debug)]
pub(super) struct Heap {
    pub objects: Vec<Object>,
    /// The registered functions; `None` for a builtin.
    pub callbacks: Vec<Option<usize>>,
}

impl Heap {
    /// Reads the named callbacks, which must not be called afterwards: Lua 5.1 does not tell which upvalues are the same
    /// variable, so each is overwritten with its index. `None` if the library is too large, or Lua is out of memory.
    pub fn consume(lua: &Lua, callbacks: &Table, names: &[&str]) -> Option<Heap> {
        let mut reader = Reader {
            lua,
            objects: Vec::new(),
            indexes: HashMap::new(),
            values: lua.create_table().ok()?,
            unread: Vec::new(),
            size: 0,
        };
        let callbacks = names
            .iter()
            .map(|name| reader.index_of(&callbacks.raw_get(*name)?));
        let callbacks = callbacks.collect::<mlua::Result<_>>().ok()?;
        while let Some(index) = reader.unread.pop() {
            reader.objects[index] = reader.read(index).ok()?;
        }
        let objects = reader.objects;
        Some(Heap { objects, callbacks })
    }
}

struct Reader<'a> {
    lua: &'a Lua,
    objects: Vec<Object>,
    indexes: HashMap<*const c_void, usize>,
    /// The tables and functions by index, which also keeps their addresses valid. Rust can hold only a few thousand.
    values: Table,
    unread: Vec<usize>,
    size: usize,
}

impl Reader<'_> {
    fn grow(&mut self, size: usize) -> mlua::Result<()> {
        self.size += size;
        match self.size {
            0..=SIZE_MAX => Ok(()),
            _ => Err(mlua::Error::runtime("the library is too large to analyze")),
        }
    }

    fn add(&mut self, object: Object) -> mlua::Result<usize> {
        self.grow(OBJECT_SIZE)?;
        self.objects.push(object);
        Ok(self.objects.len() - 1)
    }

    /// `None` for an immutable value.
    fn index_of(&mut self, value: &Value) -> mlua::Result<Option<usize>> {
        let is_object = match value {
            // The top level cannot set metatables, so a table with one is the read-only `redis`.
            Value::Table(table) => table.metatable().is_none(),
            Value::Function(function) => {
                let info = function.info();
                // The only upvalue of a function such as `redis.log` is its Rust closure.
                info.what != "C" || info.num_upvalues > 1
            }
            _ => false,
        };
        if !is_object {
            return Ok(None);
        }
        if let Some(index) = self.indexes.get(&value.to_pointer()) {
            return Ok(Some(*index));
        }
        let index = self.add(Object::Iterator)?; // until it is read
        self.indexes.insert(value.to_pointer(), index);
        self.values.raw_set(index, value)?;
        self.unread.push(index);
        Ok(Some(index))
    }

    fn read(&mut self, index: usize) -> mlua::Result<Object> {
        match self.values.raw_get(index)? {
            Value::Table(table) => self.read_table(&table),
            Value::Function(function) if function.info().what != "C" => {
                let dump = function.dump(true);
                self.grow(dump.len())?;
                let upvalues =
                    (0..function.info().num_upvalues).map(|at| self.read_variable(&function, at));
                let upvalues = upvalues.collect::<mlua::Result<_>>()?;
                Ok(Object::Function { dump, upvalues })
            }
            _ => Ok(Object::Iterator),
        }
    }

    fn read_table(&mut self, table: &Table) -> mlua::Result<Object> {
        let (mut values, mut keys) = (Vec::new(), Vec::new());
        table.for_each(|key: Value, value: Value| {
            self.grow(1)?;
            keys.extend(self.index_of(&key)?);
            if let Some(value) = self.index_of(&value)? {
                let name = key.as_string().map(|name| name.as_bytes().to_vec());
                self.grow(name.as_ref().map_or(0, Vec::len))?;
                values.push((name, value));
            }
            Ok(())
        })?;
        Ok(Object::Table { values, keys })
    }

    fn read_variable(&mut self, function: &mlua::Function, upvalue: u8) -> mlua::Result<usize> {
        // The top level of a library has no access to light userdata, so any is a mark.
        let index = match replace_upvalue(self.lua, function, upvalue, Value::Nil)? {
            Value::LightUserData(mark) => mark.0.addr(),
            value => {
                let content = self.index_of(&value)?;
                self.add(Object::Variable(content))?
            }
        };
        let mark = LightUserData(std::ptr::without_provenance_mut(index));
        replace_upvalue(self.lua, function, upvalue, Value::LightUserData(mark))?;
        Ok(index)
    }
}
