//! `pairs`, `next`, `getmetatable`, `table.insert` and `pcall` of scripts: Lua's, with a check for the sandbox's read-only tables or for its errors.
//!
//! Scripts call them in their inner loops. Written in Lua, each check would take several more calls than the function itself.
#![allow(unsafe_code)]

use std::ffi::c_int;

use mlua::ffi::{self, lua_State};
use mlua::{Function, Lua, MultiValue, Table};

/// Lua's own function, or the iterator that `pairs` returns.
const ORIGINAL: c_int = ffi::lua_upvalueindex(1);
/// The table that has an entry for each read-only table.
const READ_ONLY: c_int = ffi::lua_upvalueindex(2);
/// What a read-only table gets instead: an error message, or another iterator.
const INSTEAD: c_int = ffi::lua_upvalueindex(3);

/// The only upvalue of `pcall`: a function that turns an error into what the script gets, or raises it again.
const ON_CAUGHT: c_int = ffi::lua_upvalueindex(1);

// SAFETY: `build.rs` defines it with this signature.
unsafe extern "C-unwind" {
    /// A Lua function of two tables, added by `build.rs`: from now on, indexing the first reads the second.
    fn lua_settarget(state: *mut lua_State) -> c_int;
}

/// Adds the functions with which the prelude makes proxies and guards. The arguments of a guard's maker become its upvalues.
pub(super) fn add_makers(lua: &Lua, host: &Table) -> mlua::Result<()> {
    // SAFETY: it follows Lua's protocol for C functions, and checks its arguments.
    let set_target = unsafe { lua.create_c_function(lua_settarget) }?;
    host.set("set_target", set_target)?;
    let guards: [(&str, ffi::lua_CFunction); 5] = [
        ("make_next", next),
        ("make_getmetatable", getmetatable),
        ("make_pairs", pairs),
        ("make_insert", insert),
        ("make_pcall", pcall),
    ];
    for (name, guard) in guards {
        let make = move |lua: &Lua, upvalues: MultiValue| {
            let count = upvalues.len() as c_int;
            // SAFETY: runs protected with that many values on the stack, and the closure owns nothing.
            unsafe {
                lua.exec_raw::<Function>(upvalues, |state| {
                    ffi::lua_pushcclosure(state, guard, count)
                })
            }
        };
        host.set(name, lua.create_function(make)?)?;
    }
    Ok(())
}

/// Whether the first argument is a read-only table. Raises an error if it is no table.
unsafe fn is_read_only(state: *mut lua_State) -> bool {
    // SAFETY: called by one of the guards, which owns nothing. One value is pushed at a time, and removed again.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        if ffi::lua_getmetatable(state, 1) == 0 {
            return false;
        }
        ffi::lua_pop(state, 1);
        ffi::lua_pushvalue(state, 1);
        ffi::lua_rawget_(state, READ_ONLY);
        let is_listed = ffi::lua_toboolean(state, -1) != 0;
        ffi::lua_pop(state, 1);
        is_listed
    }
}

// SAFETY: Lua calls it, as a closure with the three upvalues.
unsafe extern "C-unwind" fn pairs(state: *mut lua_State) -> c_int {
    // SAFETY: nothing is owned here, and Lua gives room for twenty values.
    unsafe {
        ffi::lua_pushvalue(
            state,
            if is_read_only(state) {
                INSTEAD
            } else {
                ORIGINAL
            },
        );
        ffi::lua_pushvalue(state, 1);
        ffi::lua_pushnil(state);
        3
    }
}

// SAFETY: as above.
unsafe extern "C-unwind" fn insert(state: *mut lua_State) -> c_int {
    // SAFETY: as above. Lua's `table.insert` has no upvalues, so it can run in this function's frame.
    unsafe {
        match ffi::lua_tocfunction(state, ORIGINAL) {
            Some(original) if !is_read_only(state) => original(state),
            _ => {
                ffi::lua_pushvalue(state, INSTEAD);
                ffi::lua_error(state)
            }
        }
    }
}

// SAFETY: Lua calls it, as a closure with the first two upvalues.
unsafe extern "C-unwind" fn next(state: *mut lua_State) -> c_int {
    // SAFETY: nothing is owned here. Lua's `next` has no upvalues, so it can run in this function's frame.
    unsafe {
        if is_read_only(state) {
            ffi::lua_pushvalue(state, 1);
            ffi::lua_rawget_(state, READ_ONLY);
            ffi::lua_replace(state, 1);
        }
        ffi::lua_tocfunction(state, ORIGINAL).map_or(0, |original| original(state))
    }
}

/// A read-only table hides its metatable behind `false`, for which scripts get nil.
// SAFETY: as above.
unsafe extern "C-unwind" fn getmetatable(state: *mut lua_State) -> c_int {
    // SAFETY: as above. Lua's function leaves its argument in place and its one result on top.
    unsafe {
        let results = ffi::lua_tocfunction(state, ORIGINAL).map_or(0, |original| original(state));
        if ffi::lua_type(state, -1) == ffi::LUA_TBOOLEAN
            && ffi::lua_type(state, 1) == ffi::LUA_TTABLE
            && is_read_only(state)
        {
            ffi::lua_pushnil(state);
        }
        results
    }
}

// SAFETY: Lua calls it, as a closure with its upvalue.
unsafe extern "C-unwind" fn pcall(state: *mut lua_State) -> c_int {
    // SAFETY: nothing is owned here. The first result is pushed before the call, whose results may fill the stack. After an error
    // only two values are left.
    unsafe {
        ffi::luaL_checkany(state, 1);
        ffi::lua_pushboolean(state, 1);
        ffi::lua_insert(state, 1);
        if ffi::lua_pcall(state, ffi::lua_gettop(state) - 2, ffi::LUA_MULTRET, 0) == ffi::LUA_OK {
            return ffi::lua_gettop(state);
        }
        ffi::lua_pushboolean(state, 0);
        ffi::lua_pushvalue(state, ON_CAUGHT);
        ffi::lua_pushvalue(state, 2);
        ffi::lua_call(state, 1, 1);
        2
    }
}
