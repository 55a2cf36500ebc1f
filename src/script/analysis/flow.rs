//! The abstract interpreter. It analyzes a function once for each combination of arguments with which it is called.
//!
//! Methods return `None` if the analysis gives up.

use std::collections::{HashMap, HashSet};

use crate::bytecode::{Constant, FIRST_CONSTANT, Op, Prototype};
use crate::heap::Object;

use super::library::Library;
use super::value::{Builtin, Registers, TableSet, Value, set_of};
use super::{ArgumentSet, CallCheck, CallSite, Properties, REFLECTION, Scope, WORK_MAX};

/// Nested calls that are followed, at most.
const DEPTH_MAX: usize = 12;

/// A function and the values of its upvalues.
#[derive(Clone)]
struct Closure<'a> {
    prototype: &'a Prototype<'a>,
    upvalues: Vec<Value<'a>>,
}

/// The analysis of one script or registered function.
pub(super) struct Analysis<'a, 'b> {
    library: &'a Library<'a>,
    /// For each object of the library. Tables that escape are added.
    is_mutable: &'b mut [bool],
    /// Without it no call is confined.
    check: Option<CallCheck>,
    closures: Vec<Closure<'a>>,
    closure_indexes: HashMap<(*const Prototype<'a>, Vec<Value<'a>>), usize>,
    /// The first result of a function for given arguments. Its other results escape.
    results: HashMap<(Value<'a>, Vec<Value<'a>>), Value<'a>>,
    /// The functions that are being interpreted.
    stack: Vec<Value<'a>>,
    /// Values whose escape `finish` has yet to account for.
    escaped: Vec<Value<'a>>,
    /// The value of `ARGV`: `Arguments` if it is tracked, otherwise `Data`.
    arguments: Value<'a>,
    scope: Scope,
    tagged_arguments: ArgumentSet,
    may_loop: bool,
    uses_metatables: bool,
    pub work: usize,
}

impl<'a, 'b> Analysis<'a, 'b> {
    pub fn new(
        library: &'a Library<'a>,
        is_mutable: &'b mut [bool],
        check: Option<CallCheck>,
    ) -> Self {
        Analysis {
            library,
            is_mutable,
            check,
            closures: Vec::new(),
            closure_indexes: HashMap::new(),
            results: HashMap::new(),
            stack: Vec::new(),
            escaped: Vec::new(),
            arguments: Value::Data,
            scope: Scope::Declared,
            tagged_arguments: 0,
            may_loop: false,
            uses_metatables: false,
            work: 0,
        }
    }

    /// Also tracks `ARGV`. That proves scripts whose key prefix is an argument, but fails for those that let `ARGV` escape.
    pub fn with_arguments(self) -> Self {
        let arguments = Value::Arguments;
        Analysis { arguments, ..self }
    }

    /// Analyzes an EVAL script. The server only reads its result, so that does not escape.
    pub fn script(&mut self, main: &'a Prototype<'a>) -> Option<Properties> {
        let main = self.closure(main, Vec::new());
        self.call_function(main, &[])?;
        self.finish()
    }

    /// Analyzes a registered function.
    pub fn callback(&mut self, object: usize) -> Option<Properties> {
        self.call_function(self.object(object), &[Value::Keys, self.arguments])?;
        self.finish()
    }

    /// Lets these objects of the library escape.
    pub fn untracked(&mut self, objects: &[usize]) -> Option<Properties> {
        self.escaped = objects.iter().map(|object| self.object(*object)).collect();
        self.finish()
    }

    /// Assumes the worst of every value that has escaped.
    fn finish(&mut self) -> Option<Properties> {
        let mut seen = HashSet::new();
        while let Some(value) = self.escaped.pop() {
            self.spend(1)?;
            if !seen.insert(value) {
                continue;
            }
            if value.may_be_capability() {
                self.scope = Scope::Any;
            }
            if value.is_function() {
                self.may_loop = true;
                let result = self.call_function(value, &[])?;
                self.escaped.push(result);
            }
            for table in self.constant_tables(value)? {
                self.is_mutable[table] = true;
                for (_, element) in self.entries(table)? {
                    self.escaped.push(self.object(*element));
                }
            }
        }
        Some(Properties {
            scope: match self.scope {
                Scope::Tagged if self.uses_metatables => Scope::Any,
                scope => scope,
            },
            tagged_arguments: self.tagged_arguments,
            may_loop: self.may_loop,
            may_publish: self.scope == Scope::Any,
            is_stateful: false,
        })
    }

    fn spend(&mut self, work: usize) -> Option<()> {
        self.work += work;
        (self.work <= WORK_MAX).then_some(())
    }

    /// The value of a library object, or of its content if it is a variable.
    fn object(&self, index: usize) -> Value<'a> {
        match self.library.objects[index] {
            _ if self.is_mutable[index] => Value::Data,
            Object::Function { .. } => Value::Function(index),
            Object::Table { .. } => Value::Table(index),
            Object::Variable(Some(content)) => self.object(content),
            Object::Variable(None) | Object::Iterator => Value::Data,
        }
    }

    /// The tables that a value may be, except mutable ones, whose content has escaped already.
    fn constant_tables(&mut self, value: Value<'a>) -> Option<Vec<usize>> {
        let objects = self.library.objects;
        let candidates = match value {
            Value::Table(table) => table..table + 1,
            _ if value.tables() == 0 => 0..0,
            _ => 0..objects.len(),
        };
        self.spend(candidates.len() / 4)?;
        let is_included = |index: &usize| {
            value.tables() & set_of(*index) != 0
                && !self.is_mutable[*index]
                && matches!(objects[*index], Object::Table { .. })
        };
        Some(candidates.filter(is_included).collect())
    }

    fn entries(&mut self, table: usize) -> Option<&'a [(Option<Vec<u8>>, usize)]> {
        let Object::Table { values, .. } = &self.library.objects[table] else {
            return None;
        };
        self.spend(values.len()).map(|()| &values[..])
    }

    /// The value of `table[key]`.
    fn index(&mut self, table: Value<'a>, key: Value<'a>) -> Option<Value<'a>> {
        self.escaped.push(key); // to `__index`
        Some(match (table, key) {
            (Value::Keys, _) => Value::Key,
            (Value::Arguments, Value::Positive(at @ 1..)) => Value::Tagged(1 << (at - 1)),
            (Value::Arguments, _) => Value::Data,
            (Value::Redis, Value::Text(b"call" | b"pcall")) => Value::RedisCall,
            (Value::Redis, Value::Text(_)) => Value::Data,
            (Value::Builtin(Builtin::Module(reader)), Value::Text(name)) if name == reader => {
                Value::Builtin(Builtin::Reader)
            }
            (Value::Builtin(Builtin::Strings) | Value::Text(_), Value::Text(b"format")) => {
                Value::Builtin(Builtin::Format)
            }
            (Value::Table(_) | Value::Tables(_), _) => return self.element(table, key),
            _ => {
                self.escaped.push(table);
                Value::Data
            }
        })
    }

    /// The same for tables of the library.
    fn element(&mut self, table: Value<'a>, key: Value<'a>) -> Option<Value<'a>> {
        let mut set: TableSet = 0;
        for index in self.constant_tables(table)? {
            for (name, element) in self.entries(index)? {
                let element = self.object(*element);
                match (table, key) {
                    (_, Value::Text(key)) if name.as_deref() != Some(key) => {}
                    (Value::Table(_), Value::Text(_)) => return Some(element),
                    _ if element.is_function() => self.escaped.push(element),
                    _ => set |= element.tables(),
                }
            }
        }
        Some(if set == 0 {
            Value::Data
        } else {
            Value::Tables(set)
        })
    }

    fn global(&mut self, name: &[u8]) -> Option<Value<'a>> {
        Some(match name {
            b"KEYS" => Value::Keys,
            b"ARGV" => self.arguments,
            b"redis" | b"server" => Value::Redis,
            b"pairs" | b"ipairs" => Value::Builtin(Builtin::Pairs),
            b"unpack" | b"next" | b"rawget" => Value::Builtin(Builtin::Unpack),
            b"type" => Value::Builtin(Builtin::Reader),
            b"table" => Value::Builtin(Builtin::Module(b"concat")),
            b"string" => Value::Builtin(Builtin::Strings),
            b"cjson" => Value::Builtin(Builtin::Module(b"encode")),
            b"cmsgpack" => Value::Builtin(Builtin::Module(b"pack")),
            b"setmetatable" | b"getmetatable" => {
                self.uses_metatables = true;
                Value::Data
            }
            _ if REFLECTION.contains(&name) => return None,
            _ => Value::Data,
        })
    }

    fn closure(&mut self, prototype: &'a Prototype<'a>, upvalues: Vec<Value<'a>>) -> Value<'a> {
        let key = (std::ptr::from_ref(prototype), upvalues.clone());
        Value::Closure(*self.closure_indexes.entry(key).or_insert_with(|| {
            self.closures.push(Closure {
                prototype,
                upvalues,
            });
            self.closures.len() - 1
        }))
    }

    /// Returns the first result of a call of a known function. Missing arguments are data.
    fn call_function(&mut self, function: Value<'a>, arguments: &[Value<'a>]) -> Option<Value<'a>> {
        let key = (function, arguments.to_vec());
        if let Some(result) = self.results.get(&key) {
            return Some(*result);
        }
        let closure = match function {
            Value::Closure(index) => self.closures[index].clone(),
            Value::Function(index) => Closure {
                prototype: &self.library.prototypes[index],
                upvalues: self.library.objects[index]
                    .references()
                    .iter()
                    .map(|it| self.object(*it))
                    .collect(),
            },
            _ => return None,
        };
        let (parameters, rest) =
            arguments.split_at(arguments.len().min(closure.prototype.parameters));
        if closure.prototype.is_variadic {
            self.escaped.extend(rest);
        }
        self.stack.push(function);
        let result = self.interpret(&closure, parameters)?;
        self.stack.pop();
        self.results.insert(key, result);
        Some(result)
    }

    /// Iterates over a function's code to a fixed point. Returns its first result.
    fn interpret(&mut self, closure: &Closure<'a>, parameters: &[Value<'a>]) -> Option<Value<'a>> {
        let function = closure.prototype;
        self.spend(function.code.len() + function.upvalues)?;
        let mut states: Vec<Option<Registers<'a>>> = vec![None; function.code.len()];
        let mut pending = vec![(0, Registers::new(function.registers, parameters))];
        let mut result: Option<Value<'a>> = None;
        while let Some((pc, mut registers)) = pending.pop() {
            self.spend(function.registers + 16)?;
            match states.get_mut(pc)? {
                Some(known) => {
                    if !known.join(&registers, &mut self.escaped) {
                        continue;
                    }
                    registers.clone_from(known);
                }
                unknown => *unknown = Some(registers.clone()),
            }
            let instruction = function.code[pc];
            match instruction.op() {
                Op::Return => {
                    let values =
                        operands(function, pc, instruction.b().saturating_sub(1), &registers)?;
                    let first = values.first().copied().unwrap_or(Value::Data);
                    self.escaped.extend(values.iter().skip(1));
                    result = Some(result.unwrap_or(first).join(first, &mut self.escaped));
                    continue;
                }
                Op::TestSet => pending.push((pc + 2, registers.clone())),
                _ => {}
            }
            self.execute(closure, pc, &mut registers)?;
            let (next, branch) = match instruction.op() {
                Op::Jump | Op::ForPrepare => {
                    let target = instruction.target(pc)?;
                    self.may_loop |= target <= pc;
                    (target, None)
                }
                // `execute` judges whether a for loop is bounded, so its backward jump is taken here.
                Op::ForLoop => (pc + 1, Some(instruction.target(pc)?)),
                Op::IteratorLoop => (pc + 2, Some(function.code.get(pc + 1)?.target(pc + 1)?)),
                Op::Compare | Op::Test => (pc + 1, Some(pc + 2)),
                Op::LoadBool if instruction.c() != 0 => (pc + 2, None),
                Op::SetList if instruction.c() == 0 => (pc + 2, None),
                Op::Closure => {
                    let child = function.children.get(instruction.bx())?;
                    (pc + 1 + child.upvalues, None)
                }
                _ => (pc + 1, None),
            };
            pending.extend(branch.map(|branch| (branch, registers.clone())));
            pending.push((next, registers));
        }
        Some(result.unwrap_or(Value::Data))
    }

    /// Applies one instruction to the registers.
    fn execute(
        &mut self,
        closure: &Closure<'a>,
        pc: usize,
        registers: &mut Registers<'a>,
    ) -> Option<()> {
        let function = closure.prototype;
        let instruction = function.code[pc];
        let (a, b, c) = (instruction.a(), instruction.b(), instruction.c());
        let constant = |index: usize| function.constants.get(index).copied();
        let operand = |at: usize| match at.checked_sub(FIRST_CONSTANT) {
            Some(index) => constant(index).map(Value::of_constant),
            None => registers.get(at),
        };
        let result = match instruction.op() {
            Op::Move | Op::TestSet => operand(b)?,
            Op::LoadConstant => Value::of_constant(constant(instruction.bx())?),
            Op::GetUpvalue => *closure.upvalues.get(b)?,
            Op::GetGlobal => match constant(instruction.bx())? {
                Constant::Text(name) => self.global(name)?,
                _ => return None,
            },
            Op::GetTable => self.index(operand(b)?, operand(c)?)?,
            Op::Method => {
                let (receiver, name) = (operand(b)?, operand(c)?);
                registers.set(a + 1, receiver, &mut self.escaped)?;
                self.index(receiver, name)?
            }
            // These call a metamethod only if every operand has it, which a value that has not escaped does not.
            Op::Length => Value::Length,
            Op::Unary => Value::Data,
            Op::Compare | Op::Test | Op::Jump => return Some(()),
            Op::LoadBool | Op::NewTable => Value::Data,
            Op::Arithmetic => self.escape([b, c].map(operand)).map(|()| Value::Data)?,
            Op::Concat => {
                self.escape((b..=c).map(operand))?;
                let is_neutral =
                    |it: &Value<'_>| matches!(it, Value::Text(text) if keeps_tag(text));
                let first = (b..=c).filter_map(operand).find(|it| !is_neutral(it));
                registers.overwrite(b..=c)?;
                let key = first.filter(|it| it.is_key());
                key.map_or(Value::Data, |key| Value::Tagged(key.arguments()))
            }
            Op::LoadNil => return registers.overwrite(a..=b),
            Op::Vararg if b == 0 => Value::Data,
            Op::Vararg => return registers.overwrite(a..a + b - 1),
            Op::SetUpvalue if *closure.upvalues.get(b)? != Value::Data => return None,
            Op::SetGlobal | Op::SetUpvalue => return self.escape([operand(a)]),
            Op::SetTable => return self.escape([a, b, c].map(operand)),
            Op::SetList => {
                self.escaped
                    .extend(operands(function, pc, b + 1, registers)?);
                return Some(());
            }
            Op::ForPrepare => {
                let range = [operand(a)?, operand(a + 1)?, operand(a + 2)?];
                self.may_loop |= !matches!(
                    range,
                    [
                        Value::Positive(_),
                        Value::Length | Value::Positive(1..),
                        Value::Positive(_)
                    ]
                );
                Value::Data
            }
            Op::ForLoop => return registers.overwrite([a, a + 3]),
            Op::IteratorLoop => return self.iterate(a, c, registers),
            Op::Call => return self.call(function, pc, registers),
            Op::Close => return registers.close(a),
            Op::Closure => return self.create_closure(closure, pc, registers),
            Op::Return | Op::Unknown => return None,
        };
        registers.set(a, result, &mut self.escaped)
    }

    fn escape(&mut self, values: impl IntoIterator<Item = Option<Value<'a>>>) -> Option<()> {
        for value in values {
            self.escaped.push(value?);
        }
        Some(())
    }

    /// One iteration of a generic for loop, whose iterator is in register `a`.
    fn iterate(&mut self, a: usize, variables: usize, registers: &mut Registers<'a>) -> Option<()> {
        let (iterator, table) = (registers.get(a)?, registers.get(a + 1)?);
        let is_builtin = iterator == Value::Builtin(Builtin::Iterator);
        self.may_loop |= !is_builtin;
        self.escaped.extend([iterator, registers.get(a + 2)?]);
        let element = if is_builtin {
            self.index(table, Value::Data)?
        } else {
            self.escaped.push(table);
            Value::Data
        };
        registers.overwrite(a + 2..a + 3 + variables)?;
        match variables {
            0 | 1 => Some(()),
            _ => registers.set(a + 4, element, &mut self.escaped),
        }
    }

    fn create_closure(
        &mut self,
        parent: &Closure<'a>,
        pc: usize,
        registers: &mut Registers<'a>,
    ) -> Option<()> {
        let instruction = parent.prototype.code[pc];
        let child = parent.prototype.children.get(instruction.bx())?;
        self.spend(child.upvalues)?;
        // A function that captures itself finds data there, and escapes when it is assigned.
        registers.overwrite([instruction.a()])?;
        let captures = parent.prototype.code.get(pc + 1..pc + 1 + child.upvalues)?;
        let upvalues = captures.iter().map(|capture| match capture.op() {
            Op::Move => registers.capture(capture.b()),
            _ => parent.upvalues.get(capture.b()).copied(),
        });
        let closure = self.closure(child, upvalues.collect::<Option<_>>()?);
        registers.set(instruction.a(), closure, &mut self.escaped)
    }

    fn call(
        &mut self,
        function: &'a Prototype<'a>,
        pc: usize,
        registers: &mut Registers<'a>,
    ) -> Option<()> {
        let instruction = function.code[pc];
        let a = instruction.a();
        let values = operands(function, pc, instruction.b(), registers)?;
        registers.overwrite(a..function.registers)?;
        let result = match values[..] {
            // The three results of a generic for loop.
            [Value::Builtin(Builtin::Pairs), table] if instruction.c() == 4 => {
                registers.set(a + 1, table, &mut self.escaped)?;
                Value::Builtin(Builtin::Iterator)
            }
            [
                Value::Builtin(Builtin::Format),
                Value::Text(format),
                key,
                ..,
            ] if key.is_key() && begins_with_argument(format) => Value::Tagged(key.arguments()),
            [Value::Builtin(Builtin::Reader | Builtin::Format), ..] => Value::Data,
            [Value::Builtin(Builtin::Unpack), table, ..] => {
                let element = self.index(table, Value::Data)?;
                self.escaped.push(element);
                Value::Data
            }
            [Value::RedisCall, ref arguments @ ..] => {
                let scope = self.scope_of(arguments, instruction.b() == 0);
                self.scope = self.scope.max(scope);
                Value::Data
            }
            [callee, ref arguments @ ..] if self.may_follow(callee) => {
                self.call_function(callee, arguments)?
            }
            _ => {
                self.escaped.extend(&values);
                Value::Data
            }
        };
        match instruction.c() {
            1 => Some(()), // no result is kept
            _ => registers.set(a, result, &mut self.escaped),
        }
    }

    /// Whether a call is followed. Otherwise the function escapes, so a recursive one counts as a loop.
    fn may_follow(&self, callee: Value<'a>) -> bool {
        callee.is_function() && self.stack.len() < DEPTH_MAX && !self.stack.contains(&callee)
    }

    /// The keys that `redis.call` can access with these arguments.
    fn scope_of(&mut self, arguments: &[Value<'a>], is_variadic: bool) -> Scope {
        let (Some(check), Some(Value::Text(command))) = (self.check, arguments.first()) else {
            return Scope::Any;
        };
        let is_confined = |is_key: &[bool]| {
            check(&CallSite {
                command,
                is_key,
                is_variadic,
            })
        };
        let is_declared: Vec<bool> = arguments.iter().map(|it| *it == Value::Key).collect();
        if is_confined(&is_declared) {
            return Scope::Declared;
        }
        let mut is_key: Vec<bool> = arguments.iter().map(|it| it.is_key()).collect();
        if !is_confined(&is_key) {
            return Scope::Any;
        }
        // Elements of `ARGV` that are only values need no hash tag.
        for (at, value) in arguments
            .iter()
            .enumerate()
            .filter(|it| it.1.arguments() != 0)
        {
            is_key[at] = false;
            is_key[at] = !is_confined(&is_key);
            self.tagged_arguments |= if is_key[at] { value.arguments() } else { 0 };
            self.work += arguments.len();
        }
        Scope::Tagged
    }
}

/// Whether a prefix leaves the hash tag of what follows. `string.format` may end an argument at a zero byte.
fn keeps_tag(prefix: &[u8]) -> bool {
    !prefix.contains(&b'{') && !prefix.contains(&0)
}

/// Whether the result of `string.format` has the hash tag of its first argument.
fn begins_with_argument(format: &[u8]) -> bool {
    memchr::memchr(b'%', format)
        .is_some_and(|at| format[at..].starts_with(b"%s") && keeps_tag(&format[..at]))
}

/// The values of `count` registers from A on. With B = 0 they instead end with the first of the multiple results of the
/// previous instruction; its further results are data.
fn operands<'a>(
    function: &Prototype<'a>,
    pc: usize,
    count: usize,
    registers: &Registers<'a>,
) -> Option<Vec<Value<'a>>> {
    let instruction = function.code[pc];
    let end = match instruction.b() {
        0 => function.code.get(pc.checked_sub(1)?)?.a() + 1,
        _ => instruction.a() + count,
    };
    (instruction.a()..end).map(|at| registers.get(at)).collect()
}
