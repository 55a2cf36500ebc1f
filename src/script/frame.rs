//! Library functions that work directly on Lua's stack. Through `mlua`, each value costs a protected call and a slot on a second
//! stack, and a script that decodes and encodes JSON takes three times as long (bench/data_types/commands.py, `EVAL, cjson`).
//!
//! The methods of [`Frame`] are a thin layer over Lua's C API, and every [`Native`] must keep its rules. Debug builds check the
//! second one (`LUA_USE_APICHECK`).
//! - Errors are long jumps, and any method that allocates may raise one. So a function owns nothing that needs to be dropped while it
//!   calls a method. It gets a buffer for what it builds.
//! - An index names a value on the stack, of the type that the method needs. There is room for 20 more values, and for others after
//!   [`Frame::reserve`].
//! - The bytes of a string are used only while the string is on the stack.
#![allow(unsafe_code)]

use std::cell::{Cell, UnsafeCell};
use std::ffi::{CStr, c_int, c_void};
use std::fmt::Arguments;
use std::io::Write;
use std::marker::PhantomData;

use mlua::ffi::{self, lua_State};
use mlua::{Lua, Table};

use super::api::KEPT_MAX;
use slotwise_foundation::base::budget::Budget;

/// A library function. It gets the state of its library and an empty buffer, and returns the number of its results.
pub(super) type Native<S> = fn(Frame<'_>, &mut S, &mut Vec<u8>) -> c_int;

/// Bytes of an error message at most.
const MESSAGE_MAX: usize = 512;

thread_local! {
    /// The buffer of the running [`Native`]. It lives here so that a long jump cannot leak it.
    static BUFFER: UnsafeCell<Vec<u8>> = const { UnsafeCell::new(Vec::new()) };
    /// What a function of the running script may build outside Lua's heap.
    pub(super) static BUDGET: Cell<Budget> = const { Cell::new(Budget::UNLIMITED) };
}

/// Frees the memory that the functions of a script have needed beyond the usual. No script may be running.
pub(super) fn shrink_buffer() {
    // SAFETY: only `enter` has another reference, and a `Native` does not call this.
    let buffer = unsafe { &mut *BUFFER.with(UnsafeCell::get) };
    if buffer.capacity() > KEPT_MAX {
        *buffer = Vec::new();
    }
}

/// The table that `push` leaves on the stack.
pub(super) fn library(lua: &Lua, push: fn(Frame<'_>)) -> mlua::Result<Table> {
    // SAFETY: runs protected, and the closure owns nothing.
    unsafe { lua.exec_raw((), |state| push(Frame(state, PhantomData))) }
}

/// Calls the [`Native`] that is the first upvalue, with the state that is the second.
// SAFETY: Lua calls it, as a closure that `push_library` has made.
unsafe extern "C-unwind" fn enter<S>(state: *mut lua_State) -> c_int {
    // SAFETY: the upvalues have these types. A `Frame` cannot call Lua code, so no other `Native` runs on this thread until this
    // one has ended, and both references are unique.
    unsafe {
        let native = *ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Native<S>>();
        let own = &mut *ffi::lua_touserdata(state, ffi::lua_upvalueindex(2)).cast::<S>();
        let buffer = &mut *BUFFER.with(UnsafeCell::get);
        buffer.clear();
        native(Frame(state, PhantomData), own, buffer)
    }
}

/// A value on the stack.
#[derive(Clone, Copy)]
pub(super) enum Slot<'a> {
    /// Nil, or an argument that was not given.
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    /// The null pointer: `cjson.null`.
    Null,
    Other,
}

/// The stack of a running library function. See the head of the file for its rules, on which each `unsafe` block here relies.
#[derive(Clone, Copy)]
pub(super) struct Frame<'a>(*mut lua_State, PhantomData<&'a ()>);

impl<'a> Frame<'a> {
    /// Pushes a table of functions that share the state `own`.
    pub fn push_library<S: Copy>(self, own: S, functions: &'static [(&'static str, Native<S>)]) {
        const { assert!(align_of::<S>() <= align_of::<f64>()) };
        self.push_table();
        // SAFETY: Lua aligns the block as a double, and keeps it while a closure refers to it. The functions are static, and are
        // only read.
        unsafe {
            ffi::lua_newuserdata(self.0, size_of::<S>())
                .cast::<S>()
                .write(own);
            for (name, native) in functions {
                self.push_string(name.as_bytes());
                ffi::lua_pushlightuserdata(
                    self.0,
                    std::ptr::from_ref(native).cast_mut().cast::<c_void>(),
                );
                ffi::lua_pushvalue(self.0, -3);
                ffi::lua_pushcclosure(self.0, enter::<S>, 2);
                ffi::lua_rawset(self.0, -4);
            }
        }
        self.pop(1);
    }

    // Reading.

    /// The number of values on the stack: at first, of the arguments.
    #[inline]
    pub fn top(self) -> c_int {
        // SAFETY: the state is alive.
        unsafe { ffi::lua_gettop(self.0) }
    }

    #[inline]
    pub fn get(self, at: c_int) -> Slot<'a> {
        // SAFETY: each value is read as the type that it has, so nothing is converted.
        unsafe {
            match ffi::lua_type(self.0, at) {
                ffi::LUA_TNONE | ffi::LUA_TNIL => Slot::Nil,
                ffi::LUA_TBOOLEAN => Slot::Boolean(ffi::lua_toboolean(self.0, at) != 0),
                ffi::LUA_TNUMBER => Slot::Number(ffi::lua_tonumber(self.0, at)),
                ffi::LUA_TSTRING => Slot::String(self.string_argument(at)),
                ffi::LUA_TTABLE => Slot::Table,
                ffi::LUA_TLIGHTUSERDATA if ffi::lua_touserdata(self.0, at).is_null() => Slot::Null,
                _ => Slot::Other,
            }
        }
    }

    pub fn type_name(self, at: c_int) -> &'static str {
        // SAFETY: the names of types are static C strings.
        let name = unsafe { CStr::from_ptr(ffi::luaL_typename(self.0, at)) };
        name.to_str().unwrap_or("?")
    }

    /// An argument that is a string or a number. Raises an error for any other.
    #[inline]
    pub fn string_argument(self, at: c_int) -> &'a [u8] {
        let mut length = 0;
        // SAFETY: if the call returns, the value is a string of this length.
        unsafe {
            let first = ffi::luaL_checklstring(self.0, at, &mut length);
            std::slice::from_raw_parts(first.cast(), length)
        }
    }

    /// An argument that is a number, or a string that reads as one. Raises an error for any other.
    #[inline]
    pub fn number_argument(self, at: c_int) -> f64 {
        // SAFETY: by the rules.
        unsafe { ffi::luaL_checknumber(self.0, at) }
    }

    /// An optional argument as an integer, truncated.
    pub fn integer_argument_or(self, at: c_int, default: i64) -> i64 {
        match self.get(at) {
            Slot::Nil => default,
            _ => self.number_argument(at) as i64,
        }
    }

    /// A number, or a string that reads as one.
    pub fn to_number(self, at: c_int) -> Option<f64> {
        // SAFETY: by the rules.
        unsafe { (ffi::lua_isnumber(self.0, at) != 0).then(|| ffi::lua_tonumber(self.0, at)) }
    }

    pub fn are_same(self, one: c_int, other: c_int) -> bool {
        // SAFETY: by the rules.
        unsafe { ffi::lua_rawequal(self.0, one, other) != 0 }
    }

    // Pushing and popping.

    /// Makes room for `count` more values. False if the stack cannot grow.
    #[inline]
    pub fn reserve(self, count: c_int) -> bool {
        // SAFETY: by the rules.
        unsafe { ffi::lua_checkstack(self.0, count) != 0 }
    }

    /// Pushes a value. A table is a new, empty one.
    #[inline(always)]
    pub fn push(self, value: Slot<'_>) {
        // SAFETY: by the rules. Lua copies the bytes of a string.
        unsafe {
            match value {
                Slot::Nil | Slot::Other => ffi::lua_pushnil(self.0),
                Slot::Boolean(truth) => ffi::lua_pushboolean(self.0, truth.into()),
                Slot::Number(number) => ffi::lua_pushnumber(self.0, number),
                Slot::String(text) => {
                    ffi::lua_pushlstring_(self.0, text.as_ptr().cast(), text.len())
                }
                Slot::Table => ffi::lua_createtable(self.0, 0, 0),
                Slot::Null => ffi::lua_pushlightuserdata(self.0, std::ptr::null_mut()),
            }
        }
    }

    #[inline]
    pub fn push_string(self, text: &[u8]) {
        self.push(Slot::String(text));
    }

    #[inline]
    pub fn push_table(self) {
        self.push(Slot::Table);
    }

    /// Pushes the value that the registry holds under a name.
    pub fn push_registered(self, name: &str) {
        self.push_field(ffi::LUA_REGISTRYINDEX, name);
    }

    #[inline]
    pub fn pop(self, count: c_int) {
        // SAFETY: by the rules.
        unsafe { ffi::lua_pop(self.0, count) }
    }

    /// Moves the top value to `at`, and what was there and above it up by one.
    pub fn move_top_to(self, at: c_int) {
        // SAFETY: by the rules.
        unsafe { ffi::lua_insert(self.0, at) }
    }

    // Tables. Metamethods are never called, and `table` is an index from the bottom.

    pub fn push_field(self, table: c_int, name: &str) {
        self.push_string(name.as_bytes());
        // SAFETY: by the rules.
        unsafe { ffi::lua_rawget_(self.0, table) }
    }

    #[inline]
    pub fn push_element(self, table: c_int, index: usize) {
        // SAFETY: by the rules.
        unsafe {
            match c_int::try_from(index) {
                Ok(index) => ffi::lua_rawgeti_(self.0, table, index),
                Err(_) => {
                    self.push(Slot::Number(index as f64));
                    ffi::lua_rawget_(self.0, table);
                }
            }
        }
    }

    /// Pops a value and a key, and stores them in the table below them.
    #[inline]
    pub fn set_entry(self) {
        // SAFETY: by the rules.
        unsafe { ffi::lua_rawset(self.0, -3) }
    }

    /// Pops a value, and stores it at `index` in the table below it.
    #[inline]
    pub fn set_element(self, index: c_int) {
        // SAFETY: by the rules.
        unsafe { ffi::lua_rawseti_(self.0, -2, index) }
    }

    /// Stores a value under a name in the table on top.
    pub fn set_field(self, name: &str, value: Slot<'_>) {
        self.push_string(name.as_bytes());
        self.push(value);
        self.set_entry();
    }

    /// Calls `visit` for each entry, with the key at -2 and the value at -1, until it returns false. Returns whether it never did.
    #[inline]
    pub fn all_entries(self, table: c_int, mut visit: impl FnMut() -> bool) -> bool {
        self.push(Slot::Nil);
        // SAFETY: by the rules. The key on top is nil or comes from this table.
        while unsafe { ffi::lua_next(self.0, table) } != 0 {
            if !visit() {
                self.pop(2);
                return false;
            }
            self.pop(1);
        }
        true
    }

    /// Lua's `#` of a table.
    pub fn length(self, table: c_int) -> usize {
        // SAFETY: by the rules.
        unsafe { ffi::lua_objlen(self.0, table) }
    }

    /// Pushes the metatable of a table, if it has one.
    #[inline]
    pub fn push_metatable(self, table: c_int) -> bool {
        // SAFETY: by the rules.
        unsafe { ffi::lua_getmetatable(self.0, table) != 0 }
    }

    /// Pops a table or nil, and makes it the metatable of the table below it.
    pub fn set_metatable(self) {
        // SAFETY: by the rules.
        unsafe { ffi::lua_setmetatable(self.0, -2) };
    }

    // Errors.

    /// Raises an error, which begins with the place of the call.
    #[cold]
    #[inline(never)]
    pub fn fail(self, message: Arguments<'_>) -> ! {
        let text = c_string(message);
        // SAFETY: the text ends with a zero byte. Emptying the stack makes room for the message.
        unsafe {
            ffi::lua_settop(self.0, 0);
            ffi::luaL_error(self.0, c"%s".as_ptr(), text.as_ptr());
        }
        unreachable!("an error does not return")
    }

    /// Raises an error about an argument.
    #[cold]
    #[inline(never)]
    pub fn fail_argument(self, at: c_int, problem: Arguments<'_>) -> ! {
        let text = c_string(problem);
        // SAFETY: the text ends with a zero byte.
        unsafe { ffi::luaL_argerror(self.0, at, text.as_ptr().cast()) };
        unreachable!("an error does not return")
    }

    /// Raises an error if a function has built more than it can return.
    #[inline]
    pub fn limit(self, buffer: &[u8]) {
        if BUDGET.get().check(buffer.len()).is_err() {
            self.fail(format_args!("not enough memory"));
        }
    }
}

/// A message that ends with a zero byte, truncated if necessary.
fn c_string(message: Arguments<'_>) -> [u8; MESSAGE_MAX + 1] {
    let mut text = [0; MESSAGE_MAX + 1];
    let _ = (&mut text[..MESSAGE_MAX]).write_fmt(message);
    text
}
