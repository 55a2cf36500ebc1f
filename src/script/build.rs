//! Builds the Lua that scripts run in (`src/script/`): the sources of Lua 5.1.5 that the crate lua-src carries, with the
//! corrections of `EDITS`. Lua 5.1 gets no more releases, and what has been found in it since cannot all be mended from
//! outside: strings are hashed within, and the C compiler decides what becomes of an overflow.
//!
//! An edit names the few words that it replaces. The build fails where they do not stand exactly as often as they should,
//! so that another version of the sources is never built with half of the corrections. Each has a test in
//! `src/script/interpreter/corrections.rs`.

use lua_src as _; // Only its files are needed.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Some words of a source file and what stands there instead.
struct Edit {
    file: &'static str,
    from: &'static str,
    /// How often the words stand there.
    times: usize,
    to: &'static str,
}

const EDITS: &[Edit] = &[
    // The collector could free the name of a chunk while the parser still used it (CVE-2025-49844): it stays on the stack.
    Edit {
        file: "lparser.c",
        from: "luaX_setinput(L, &lexstate, z, luaS_new(L, name));",
        times: 1,
        to: "TString *source = luaS_new(L, name);
  setsvalue2s(L, L->top, source);
  incr_top(L);
  luaX_setinput(L, &lexstate, z, source);",
    },
    Edit {
        file: "lparser.c",
        from: "return funcstate.f;",
        times: 1,
        to: "L->top--;
  return funcstate.f;",
    },
    // The length of a range from the lowest to the highest number is no int (CVE-2025-46817); 0 is refused below.
    Edit {
        file: "lbaselib.c",
        from: "n = e - i + 1;",
        times: 1,
        to: "n = (unsigned int)e - (unsigned int)i < INT_MAX ? e - i + 1 : 0;",
    },
    // The signs between the brackets of a long string are counted in an int, which is doubled (CVE-2025-46819).
    Edit {
        file: "llex.c",
        from: "count++;",
        times: 1,
        to: "if (++count == MAX_INT / 4) luaX_lexerror(ls, \"long string delimiter is too long\", TK_STRING);",
    },
    // Converting a negative double to an unsigned integer is undefined. `string.format('%x', -1)` wraps on x86-64, and would give 0 on arm64.
    Edit {
        file: "lstrlib.c",
        from: "sprintf(buff, form, (unsigned LUA_INTFRM_T)luaL_checknumber(L, arg));",
        times: 1,
        to: "lua_Number n = luaL_checknumber(L, arg);
          sprintf(buff, form, n < 0 ? (unsigned LUA_INTFRM_T)(LUA_INTFRM_T)n : (unsigned LUA_INTFRM_T)n);",
    },
    // Bytecode is not checked and can break the interpreter: everything is read as text.
    Edit {
        file: "ldo.c",
        from: "(c == LUA_SIGNATURE[0]) ? luaU_undump : luaY_parser",
        times: 1,
        to: "(void)c, luaY_parser",
    },
    // Each optional or repeated item of a pattern is a call within a call, with no bound but the end of the stack. They may
    // take a quarter of the 2 MiB that a thread has, some thousands of items; `ms` lies where the first call began.
    Edit {
        file: "lstrlib.c",
        from: "init: /*",
        times: 1,
        to: "if ((const char *)ms - (const char *)__builtin_frame_address(0) > 512 * 1024)
    luaL_error(ms->L, \"pattern too complex\");
  init: /*",
    },
    // A buffer of the string library lies on the stack of the thread, once for each call of string.gsub within another:
    // 200 of them took nearly all of it.
    Edit {
        file: "luaconf.h",
        from: "\t\tBUFSIZ",
        times: 1,
        to: " 2048",
    },
    // Of a long string only every few bytes were hashed, so that strings which are alike met in one bucket. Now all count,
    // as in Redis, which also gives `pairs` the same order as there. Redis's way takes each byte by itself; what is longer
    // than any name in a table is a value on its way through, and 32 bytes at once cost it less than its copy.
    Edit {
        file: "lstring.c",
        from: "#include \"lstring.h\"",
        times: 1,
        to: "#include \"lstring.h\"

#include <stdint.h>

#define BYTEWISE_MAX 512

static unsigned int hash_of_long (const char *str, size_t l) {
  uint64_t lanes[4] = {l, 1, 2, 3}, words[4];
  size_t at = 0;
  int i;
  while (at < l) {
    if (l - at < sizeof(words)) at = l - sizeof(words);  /* the last ones overlap */
    memcpy(words, str + at, sizeof(words));
    at += sizeof(words);
    for (i = 0; i < 4; i++) {
      lanes[i] = (lanes[i] ^ words[i]) * UINT64_C(0x9E3779B97F4A7C15);
      lanes[i] ^= lanes[i] >> 32;
    }
  }
  for (i = 1; i < 4; i++) lanes[0] = (lanes[0] ^ lanes[i]) * UINT64_C(0x9E3779B97F4A7C15);
  return (unsigned int)(lanes[0] >> 32);
}",
    },
    Edit {
        file: "lstring.c",
        from: "h = cast(unsigned int, l);",
        times: 1,
        to: "h = l > BYTEWISE_MAX ? hash_of_long(str, l) : cast(unsigned int, l);",
    },
    Edit {
        file: "lstring.c",
        from: "step = (l>>5)+1;",
        times: 1,
        to: "step = l > BYTEWISE_MAX ? l + 1 : 1;",
    },
    // Most numbers in scripts are integers. With up to 14 digits they are converted without sprintf and strtod, which take
    // ten times as long.
    Edit {
        file: "lvm.c",
        from: "lua_number2str(s, n);",
        times: 1,
        to: "if (n >= 1 && n < 1e14 && n == (lua_Number)(long long)n) {
      char *first = s + sizeof(s);
      long long rest;
      for (rest = (long long)n; rest > 0; rest /= 10) *--first = (char)('0' + rest % 10);
      setsvalue2s(L, obj, luaS_newlstr(L, first, (size_t)(s + sizeof(s) - first)));
      return 1;
    }
    lua_number2str(s, n);",
    },
    Edit {
        file: "lobject.c",
        from: "*result = lua_str2number(s, &endptr);",
        times: 1,
        to: "long long whole = 0;
  int digits = 0;
  while (digits < 14 && s[digits] >= '0' && s[digits] <= '9') whole = whole * 10 + (s[digits++] - '0');
  if (digits > 0 && s[digits] == 0) {
    *result = (lua_Number)whole;
    return 1;
  }
  *result = lua_str2number(s, &endptr);",
    },
    // Most keys are names.
    Edit {
        file: "lvm.c",
        from: "res = luaH_get(h, key);",
        times: 1,
        to: "res = ttisstring(key) ? luaH_getstr(h, rawtsvalue(key)) : luaH_get(h, key);",
    },
    // The sandbox shows globals and libraries through empty proxies. With `__index`, each read would take three hash lookups, so
    // a table may name a `target` that is read in its place. Moving `sizearray` into padding keeps the size of a table.
    Edit {
        file: "lobject.h",
        from: "int sizearray;  /* size of `array' array */",
        times: 1,
        to: "struct Table *target;",
    },
    Edit {
        file: "lobject.h",
        from: "lu_byte lsizenode;",
        times: 1,
        to: "lu_byte lsizenode;
  int sizearray;",
    },
    Edit {
        file: "ltable.c",
        from: "t->metatable = NULL;",
        times: 1,
        to: "t->metatable = t->target = NULL;",
    },
    Edit {
        file: "lgc.c",
        from: "if (h->metatable)",
        times: 1,
        to: "if (h->target)
    markobject(g, h->target);
  if (h->metatable)",
    },
    Edit {
        file: "lvm.c",
        from: "Table *h = hvalue(t);\n      const TValue *res",
        times: 1,
        to: "Table *h = hvalue(t)->target ? hvalue(t)->target : hvalue(t);
      const TValue *res",
    },
    Edit {
        file: "lapi.c",
        from: "LUA_API int lua_setmetatable",
        times: 1,
        to: "LUA_API int lua_settarget (lua_State *L) {
  if (lua_type(L, 1) != LUA_TTABLE || lua_type(L, 2) != LUA_TTABLE)
    luaG_runerror(L, \"two tables expected\");
  hvalue(L->base)->target = hvalue(L->base + 1);
  luaC_objbarriert(L, hvalue(L->base), hvalue(L->base + 1));
  return 0;
}

LUA_API int lua_setmetatable",
    },
    // Lua 5.1 cannot collect when an allocation fails, and its incremental collector lags by many large strings. So a full collection
    // runs, where a step could, once half of the room below the heap's limit has been used. The minimum distance between two of them
    // bounds their cost in a heap that is nearly full of live values.
    Edit {
        file: "lstate.h",
        from: "lu_mem GCthreshold;",
        times: 1,
        to: "lu_mem GCthreshold, fullthreshold, heaplimit;",
    },
    Edit {
        file: "lstate.c",
        from: "g->gcdept = 0;",
        times: 1,
        to: "g->gcdept = 0;
  g->fullthreshold = g->heaplimit = MAX_LUMEM;",
    },
    Edit {
        file: "lgc.h",
        from: "if (G(L)->totalbytes >= G(L)->GCthreshold)",
        times: 1,
        to: "if (G(L)->totalbytes >= G(L)->fullthreshold) luaC_reclaim(L); else if (G(L)->totalbytes >= G(L)->GCthreshold)",
    },
    Edit {
        file: "lgc.h",
        from: "LUAI_FUNC void luaC_step",
        times: 1,
        to: "LUAI_FUNC void luaC_reclaim (lua_State *L);
LUAI_FUNC void luaC_step",
    },
    Edit {
        file: "lgc.c",
        from: "void luaC_step",
        times: 1,
        to: "LUA_API void lua_setheaplimit (lua_State *L, size_t limit) {
  G(L)->heaplimit = limit;
  G(L)->fullthreshold = limit / 2;
}

void luaC_reclaim (lua_State *L) {
  global_State *g = G(L);
  lu_mem room, least = g->heaplimit / 16;
  g->fullthreshold = MAX_LUMEM;  /* finalizers may allocate */
  luaC_fullgc(L);
  room = g->heaplimit > g->totalbytes ? g->heaplimit - g->totalbytes : 0;
  g->fullthreshold = g->totalbytes + (room > least ? room : least) / 2;
}

void luaC_step",
    },
];

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo names a directory"));
    let sources = out.join("lua");
    let files = edited(&upstream(), &sources);
    let unit = out.join("lua_all.c");
    fs::write(&unit, single_unit(files)).expect("the build's directory can be written");
    let mut build = cc::Build::new();
    build
        .file(unit)
        .include(&sources)
        // LUA_USE_LINUX stands for these two and LUA_USE_READLINE, which would need readline's headers.
        .define("LUA_USE_POSIX", None)
        .define("LUA_USE_DLOPEN", None)
        .warnings(false)
        // In debug builds too: calls within calls take several times the stack without it.
        .opt_level(3)
        // What Lua checks after an addition must not be taken for granted by the compiler.
        .flag("-fwrapv")
        // With arm64's fused multiply-add, `a % b` would round differently, and `1 % 0.1` would be negative.
        .flag("-ffp-contract=off")
        // Lets the compiler inline exported functions in position-independent code.
        .flag_if_supported("-fno-semantic-interposition");
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        build.define("LUA_USE_APICHECK", None);
    }
    // All of it is linked at once: what calls it, the crate mlua-sys, may come later on the linker's command line.
    build.cargo_metadata(false).compile("lua5.1");
    println!("cargo:rustc-link-search=native={}", out.display());
    println!("cargo:rustc-link-lib=static:+whole-archive,-bundle=lua5.1");
}

/// One translation unit of all C files, so that table lookups and the C API are inlined across them. It must begin with a file of
/// Lua's core, which the first in alphabetical order is.
fn single_unit(mut files: Vec<PathBuf>) -> String {
    files.retain(|path| path.extension().is_some_and(|end| end == "c"));
    files.sort();
    let names = files.iter().filter_map(|path| path.file_name());
    let includes = names.map(|name| format!("#include \"{}\"\n", name.display()));
    // stdio.h must come before ldebug.h, which defines a macro `getline`.
    format!(
        "#define luaall_c\n#include <stdio.h>\n{}",
        includes.collect::<String>()
    )
}

/// Where cargo keeps the sources of Lua 5.1.5. The crate does not tell, so cargo is asked.
fn upstream() -> PathBuf {
    let output = Command::new(env::var_os("CARGO").expect("cargo names itself"))
        .args(["metadata", "--format-version=1", "--filter-platform"])
        .arg(env::var_os("TARGET").expect("cargo names the target"))
        .output()
        .expect("cargo runs");
    let told = String::from_utf8_lossy(&output.stdout);
    let (_, of_package) = told
        .split_once(r#""name":"lua-src","version":"#)
        .unwrap_or_else(|| {
            let error = String::from_utf8_lossy(&output.stderr);
            panic!("cargo metadata does not know the crate lua-src: {error}")
        });
    let manifest = of_package
        .split_once(r#""manifest_path":""#)
        .and_then(|(_, rest)| rest.split_once('"'))
        .map(|(path, _)| Path::new(path))
        .expect("cargo metadata gives the place of each package");
    manifest.with_file_name("lua-5.1.5")
}

/// Writes the sources with the corrections to a directory; gives the files.
fn edited(from: &Path, to: &Path) -> Vec<PathBuf> {
    fs::create_dir_all(to).expect("the build's directory can be written");
    let entries = fs::read_dir(from).unwrap_or_else(|error| panic!("{}: {error}", from.display()));
    let mut files = Vec::new();
    for entry in entries {
        let path = entry.expect("a directory can be read").path();
        let name = path.file_name().expect("an entry has a name");
        let mut text = fs::read_to_string(&path).expect("Lua's sources are text");
        for edit in EDITS.iter().filter(|edit| name == edit.file) {
            let times = text.matches(edit.from).count();
            assert_eq!(
                times, edit.times,
                "{} of lua-src has changed: `{}` stands there {times} times",
                edit.file, edit.from
            );
            text = text.replace(edit.from, edit.to);
        }
        let file = to.join(name);
        fs::write(&file, text).expect("the build's directory can be written");
        files.push(file);
    }
    files
}
