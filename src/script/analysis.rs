//! Static analysis of compiled scripts: which keys a script can access, and whether a library keeps state.
//!
//! A script is *confined* if every command that it can call has a constant name and takes its keys from `KEYS`. A confined
//! script needs no undo log, and later requests of a pipeline may run beside it. The proof is an abstract interpretation of
//! the bytecode. `KEYS`, `redis` and `redis.call` are capabilities: a script that stores one, or passes it to a function, is
//! not confined. Whatever the analysis does not understand is not confined either, which only makes it slower.

use super::bytecode::{self, FIRST_CONSTANT, Instruction, Op, Prototype};

/// The analysis gives up after copying this many registers, about a millisecond of work.
const WORK_MAX: usize = 500_000;

/// Globals through which a script can reach the capabilities unobserved.
const REFLECTION: [&[u8]; 5] = [b"_G", b"getfenv", b"setfenv", b"load", b"loadstring"];

/// A `redis.call` or `redis.pcall` in a script.
#[derive(Debug)]
pub struct CallSite<'a> {
    /// The command name.
    pub command: &'a [u8],
    /// For each argument, starting with the command name: whether it is an element of `KEYS`.
    pub is_key: &'a [bool],
    /// An unknown number of further arguments follows, as from `unpack`.
    pub is_variadic: bool,
}

/// Decides whether a call accesses only keys that come from `KEYS`.
pub type CallCheck = fn(&CallSite<'_>) -> bool;

/// What is known about a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Value {
    /// Anything but a capability.
    Data,
    /// The string constant with this index.
    Text(u32),
    /// An element of `KEYS`, or nil.
    Key,
    Ipairs,
    Keys,
    KeysIterator,
    Redis,
    RedisCall,
    /// A capability on some paths only.
    Ambiguous,
}

impl Value {
    fn is_data(self) -> bool {
        matches!(self, Self::Data | Self::Text(_) | Self::Key | Self::Ipairs)
    }

    fn join(self, other: Value) -> Value {
        match self == other {
            true => self,
            false if self.is_data() && other.is_data() => Value::Data,
            false => Value::Ambiguous,
        }
    }
}

/// Whether a closure refers to a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Capture {
    No,
    /// The closure may assign it, so nothing is known about its value.
    Mutable,
    /// The closure relies on its value, so nothing may assign it.
    Frozen,
}

/// The registers before an instruction. Methods return `None` if the script is not confined.
#[derive(Clone, Debug)]
struct Registers(Vec<(Value, Capture)>);

impl Registers {
    fn get(&self, register: usize) -> Option<Value> {
        self.0.get(register).map(|(value, _)| *value)
    }

    fn set(&mut self, register: usize, new: Value) -> Option<()> {
        let (value, capture) = self.0.get_mut(register)?;
        match capture {
            Capture::No => *value = new,
            Capture::Mutable if new.is_data() => {}
            Capture::Mutable | Capture::Frozen => return None,
        }
        Some(())
    }

    /// The values escape the analysis, which a capability must not do.
    fn escape(&self, registers: impl IntoIterator<Item = usize>) -> Option<()> {
        let is_data = |at| at >= FIRST_CONSTANT || self.get(at).is_some_and(Value::is_data);
        registers.into_iter().all(is_data).then_some(())
    }

    fn overwrite(&mut self, registers: impl IntoIterator<Item = usize>) -> Option<()> {
        let mut registers = registers.into_iter();
        registers.try_for_each(|register| self.set(register, Value::Data))
    }

    /// Returns the value that a closure sees in the register.
    fn capture(&mut self, register: usize) -> Option<Value> {
        let (value, capture) = self.0.get_mut(register)?;
        if matches!(value, Value::Data | Value::Text(_)) {
            (*value, *capture) = (Value::Data, Capture::Mutable.max(*capture));
        } else {
            *capture = Capture::Frozen;
        }
        Some(*value)
    }

    /// Returns whether anything changed.
    fn join(&mut self, other: &Registers) -> bool {
        let mut changed = false;
        for (own, (value, capture)) in self.0.iter_mut().zip(&other.0) {
            let joined = (own.0.join(*value), own.1.max(*capture));
            changed |= std::mem::replace(own, joined) != joined;
        }
        changed
    }
}

/// Whether the script with this bytecode is confined to its declared keys.
pub(super) fn is_confined(dump: &[u8], check: CallCheck) -> bool {
    let mut analysis = Analysis { check, work: 0 };
    bytecode::parse(dump).is_some_and(|main| analysis.function(&main, &[]).is_some())
}

struct Analysis {
    check: CallCheck,
    work: usize,
}

impl Analysis {
    /// Iterates to a fixed point.
    fn function(&mut self, function: &Prototype<'_>, upvalues: &[Value]) -> Option<()> {
        let mut states: Vec<Option<Registers>> = vec![None; function.code.len()];
        let entry = Registers(vec![(Value::Data, Capture::No); function.registers]);
        let mut pending = vec![(0, entry)];
        self.work += function.code.len();
        while let Some((pc, mut registers)) = pending.pop() {
            self.work += function.registers + 16;
            if self.work > WORK_MAX {
                return None;
            }
            match states.get_mut(pc)? {
                Some(known) => {
                    if !known.join(&registers) {
                        continue;
                    }
                    registers.clone_from(known);
                }
                unknown => *unknown = Some(registers.clone()),
            }
            let instruction = function.code[pc];
            let (a, b) = (instruction.a(), instruction.b());
            if instruction.op() == Op::TestSet {
                pending.push((pc + 2, registers.clone()));
                registers.escape([b])?;
                registers.set(a, registers.get(b)?)?;
            } else {
                self.execute(function, upvalues, pc, &mut registers)?;
            }
            let (next, branch) = match instruction.op() {
                Op::Return => continue,
                Op::Jump | Op::ForPrepare => (instruction.target(pc)?, None),
                Op::ForLoop => (pc + 1, Some(instruction.target(pc)?)),
                Op::Compare | Op::Test | Op::IteratorLoop => (pc + 1, Some(pc + 2)),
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
        Some(())
    }

    /// Applies one instruction to the registers.
    fn execute(
        &mut self,
        function: &Prototype<'_>,
        upvalues: &[Value],
        pc: usize,
        registers: &mut Registers,
    ) -> Option<()> {
        let instruction = function.code[pc];
        let (a, b, c) = (instruction.a(), instruction.b(), instruction.c());
        // With B = 0 the operands end in the multiple results of the previous instruction.
        let end = |count: usize| match b {
            0 => Some(function.code.get(pc.checked_sub(1)?)?.a()),
            _ => Some(a + count),
        };
        let result = match instruction.op() {
            Op::Move => registers.get(b)?,
            Op::LoadConstant => Value::Text(instruction.bx() as u32),
            Op::LoadBool | Op::NewTable => Value::Data,
            Op::GetUpvalue => *upvalues.get(b)?,
            Op::GetGlobal => match (*function.constants.get(instruction.bx())?)? {
                b"KEYS" => Value::Keys,
                b"redis" | b"server" => Value::Redis,
                b"ipairs" => Value::Ipairs,
                name if REFLECTION.contains(&name) => return None,
                _ => Value::Data,
            },
            Op::GetTable => {
                registers.escape([c])?;
                match registers.get(b)? {
                    Value::Keys => Value::Key,
                    Value::Redis => match text_of(function, registers, c)? {
                        b"call" | b"pcall" => Value::RedisCall,
                        _ => Value::Data,
                    },
                    _ => registers.escape([b]).map(|()| Value::Data)?,
                }
            }
            Op::Length if registers.get(b)? == Value::Keys => Value::Data,
            Op::Length | Op::Unary => registers.escape([b]).map(|()| Value::Data)?,
            Op::Arithmetic => registers.escape([b, c]).map(|()| Value::Data)?,
            Op::Concat => registers.escape(b..=c).map(|()| Value::Data)?,
            Op::Method => return registers.escape([b, c]).and(registers.overwrite(a..a + 2)),
            Op::LoadNil => return registers.overwrite(a..=b),
            Op::Vararg => return registers.overwrite(a..a + b.saturating_sub(1)),
            Op::SetUpvalue if *upvalues.get(b)? != Value::Data => return None,
            Op::SetGlobal | Op::SetUpvalue | Op::Test => return registers.escape([a]),
            Op::SetTable => return registers.escape([a, b, c]),
            Op::SetList => return registers.escape(a..end(b + 1)?),
            Op::Compare => return registers.escape([b, c]),
            Op::Return => return registers.escape(a..end(b.saturating_sub(1))?),
            Op::Jump => return Some(()),
            Op::ForPrepare => return registers.escape(a..a + 3).and(registers.overwrite([a])),
            Op::ForLoop => return registers.overwrite([a, a + 3]),
            Op::IteratorLoop => {
                let is_over_keys = (registers.get(a)?, registers.get(a + 1)?)
                    == (Value::KeysIterator, Value::Keys);
                if !is_over_keys {
                    registers.escape(a..a + 3)?;
                }
                registers.overwrite(a + 2..a + 3 + c)?;
                return match is_over_keys && c > 1 {
                    true => registers.set(a + 4, Value::Key),
                    false => Some(()),
                };
            }
            Op::Call => return self.call(function, instruction, end(b)?, registers),
            Op::Close => {
                let closed = registers.0.get_mut(a..)?;
                closed.fill((Value::Ambiguous, Capture::No));
                return Some(());
            }
            Op::Closure => {
                registers.set(a, Value::Data)?; // first, because a recursive function captures itself
                let child = function.children.get(instruction.bx())?;
                let captures = function.code.get(pc + 1..pc + 1 + child.upvalues)?;
                let captured = captures.iter().map(|capture| match capture.op() {
                    Op::Move => registers.capture(capture.b()),
                    _ => upvalues.get(capture.b()).copied(),
                });
                return self.function(child, &captured.collect::<Option<Vec<_>>>()?);
            }
            Op::TestSet | Op::Unknown => return None,
        };
        registers.set(a, result)
    }

    /// A call whose fixed arguments end before register `end`.
    fn call(
        &self,
        function: &Prototype<'_>,
        instruction: Instruction,
        end: usize,
        registers: &mut Registers,
    ) -> Option<()> {
        let a = instruction.a();
        match registers.get(a)? {
            Value::Ipairs if instruction.b() == 2 && registers.get(a + 1)? == Value::Keys => {
                // The three results of a generic for loop; in any other use the capabilities would escape.
                (instruction.c() == 4).then_some(())?;
                registers.overwrite([a + 2])?;
                return registers.set(a, Value::KeysIterator);
            }
            Value::RedisCall if end > a + 1 => {
                registers.escape(a + 1..end)?;
                let is_key = |register| registers.get(register) == Some(Value::Key);
                let site = CallSite {
                    command: text_of(function, registers, a + 1)?,
                    is_key: &(a + 1..end).map(is_key).collect::<Vec<_>>(),
                    is_variadic: instruction.b() == 0,
                };
                (self.check)(&site).then_some(())?;
            }
            _ => registers.escape(a..end)?,
        }
        registers.overwrite(a..function.registers)
    }
}

/// The constant string in an operand.
fn text_of<'a>(
    function: &Prototype<'a>,
    registers: &Registers,
    operand: usize,
) -> Option<&'a [u8]> {
    let index = match (operand.checked_sub(FIRST_CONSTANT), registers.get(operand)) {
        (Some(index), _) => index,
        (None, Some(Value::Text(index))) => index as usize,
        (None, _) => return None,
    };
    *function.constants.get(index)?
}

/// Whether the library with this bytecode provably keeps nothing from one call to the next: its top level only defines
/// constants and functions and registers them, and no function assigns an upvalue.
pub(super) fn is_stateless(dump: &[u8]) -> bool {
    bytecode::parse(dump).is_some_and(|main| is_read_only(&main) && only_defines(&main).is_some())
}

fn is_read_only(function: &Prototype<'_>) -> bool {
    let assigns = |instruction: &Instruction| instruction.op() == Op::SetUpvalue;
    !function.code.iter().any(assigns)
        && !function.constants.contains(&Some(b"setfenv"))
        && function.children.iter().all(is_read_only)
}

/// Scans straight-line code.
fn only_defines(main: &Prototype<'_>) -> Option<()> {
    #[derive(Clone, Copy, PartialEq)]
    enum Kind {
        Constant,
        /// Part of the server's API, which is read-only.
        Api,
        Mutable,
    }
    let mut kinds = vec![Kind::Constant; main.registers];
    let mut captured = vec![false; main.registers];
    let mut code = main.code.iter();
    while let Some(instruction) = code.next() {
        let (a, b) = (instruction.a(), instruction.b());
        *kinds.get_mut(a)? = match instruction.op() {
            Op::LoadConstant | Op::LoadBool | Op::LoadNil => Kind::Constant,
            Op::Arithmetic | Op::Unary | Op::Concat => Kind::Constant,
            Op::Move => *kinds.get(b)?,
            Op::GetGlobal => Kind::Api,
            Op::GetTable if *kinds.get(b)? == Kind::Api => Kind::Api,
            Op::NewTable => Kind::Mutable,
            Op::Call if *kinds.get(a)? == Kind::Api && instruction.c() == 1 => Kind::Constant,
            Op::Closure => {
                let upvalues = main.children.get(instruction.bx())?.upvalues;
                for capture in code.by_ref().take(upvalues) {
                    *captured.get_mut(capture.b())? = true;
                }
                Kind::Constant
            }
            Op::SetTable | Op::SetList | Op::Return => continue,
            _ => return None,
        };
        let mut registers = kinds.iter().zip(&captured);
        if registers.any(|(kind, captured)| *captured && *kind == Kind::Mutable) {
            return None;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compile(source: &str) -> Vec<u8> {
        let lua = mlua::Lua::new();
        let function = lua.load(source).into_function();
        function.expect(source).dump(false)
    }

    /// Every command has one key, its first argument.
    fn confined(source: &str) -> bool {
        is_confined(&compile(source), |site| site.is_key.get(1) == Some(&true))
    }

    #[test]
    fn common_scripts_are_confined() {
        for source in [
            "return 1",
            "for i=1,ARGV[1] do end",
            "redis.call('set',KEYS[1],ARGV[1]) return redis.call('strlen',KEYS[1])",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.pcall('del',KEYS[1]) else return 0 end",
            "local key, limit = KEYS[1], tonumber(ARGV[1]) or 10
             local count = server.call('incr', key)
             if count == 1 then redis.call('expire', key, 60) end
             return count <= limit and {1, count} or redis.error_reply('limit')",
            "for i = 1, #KEYS do redis.call('hset', KEYS[i], unpack(ARGV)) end",
            "local all = {} for _, key in ipairs(KEYS) do all[#all + 1] = redis.call('get', key) end return all",
            "local call, key, sum = redis.call, KEYS[1], 0
             local function add(n) sum = sum + call('incr', key) if n > 0 then add(n - 1) end end
             add(3) return sum",
            "for field, value in pairs(cjson.decode(ARGV[1])) do redis.call('hset', KEYS[1], field:upper(), value) end",
            "local command = 'get' return redis.call(command, KEYS[#KEYS])",
        ] {
            assert!(confined(source), "{source}");
        }
    }

    #[test]
    fn a_script_that_can_reach_another_key_is_not_confined() {
        for source in [
            "redis.call('get', 'other')",
            "redis.call('get', ARGV[1])",
            "redis.call('get', KEYS[1] .. ':count')",
            "redis.call('get', KEYS[1] or 'other')",
            "redis.call(ARGV[1], KEYS[1])",
            "redis.call(unpack(ARGV))",
            "redis.call('get', unpack(ARGV))",
            "KEYS[1] = 'other' redis.call('get', KEYS[1])",
            "local keys = KEYS table.insert(keys, 1, 'other') redis.call('get', KEYS[1])",
            "setmetatable(KEYS, {__index = ARGV}) redis.call('get', KEYS[9])",
            "local _, keys = ipairs(KEYS) keys[1] = 'other' redis.call('get', KEYS[1])",
            "local all = {ipairs(KEYS)} all[2][1] = 'other' redis.call('get', KEYS[1])",
            "local key = KEYS[1] for i = 1, 2 do redis.call('get', key) key = 'other' end",
            "for _, key in ipairs(KEYS) do key = 'other' redis.call('get', key) end",
            "for _, key in ipairs(ARGV) do redis.call('get', key) end",
            "local keys = ARGV[1] and ARGV or KEYS redis.call('get', keys[1])",
            "local key = KEYS[1] local function set() key = 'other' end set() redis.call('get', key)",
            "local key local function set() key = 'other' end key = KEYS[1] set() redis.call('get', key)",
            "local key = KEYS[1] local function get() redis.call('get', key) end key = 'other' get()",
            "local key, get = KEYS[1]
             if ARGV[1] then get = function() redis.call('get', key) end else key = 'x' end
             key = 'other' get()",
            "local call local function get() call('get', 'other') end call = redis.call get()",
            "local function get(key) redis.call('get', key) end get('other')",
            "(function() return redis end)().call('get', 'other')",
            "local api = {redis.call} api[1]('get', 'other')",
            "pcall(redis.call, 'get', 'other')",
            "redis['ca' .. 'll']('get', 'other')",
            "redis:call('other')",
            "_G.redis.call('get', 'other')",
            "getfenv(1).redis.call('get', 'other')",
            "loadstring(ARGV[1])()",
        ] {
            assert!(!confined(source), "{source}");
        }
    }

    #[test]
    fn the_analysis_of_a_huge_script_gives_up() {
        let call = "redis.call('get', KEYS[1]) ";
        assert!(confined(&call.repeat(100)));
        assert!(!confined(&call.repeat(100_000)));
    }

    #[test]
    fn truncated_bytecode_is_rejected() {
        let dump = compile("local function f(a) return a .. 'x', 1.5, true end return f");
        assert!(bytecode::parse(&dump).is_some());
        assert!((0..dump.len()).all(|length| bytecode::parse(&dump[..length]).is_none()));
    }

    #[test]
    fn a_library_with_variables_or_tables_keeps_state() {
        let stateless = |source: &str| is_stateless(&compile(source));
        assert!(stateless(
            "local prefix, limit = 'app' .. ':', 60 * 60
             local function name(key) local parts = {prefix, key} return table.concat(parts) end
             redis.register_function('a', function(keys) return name(keys[1]) end)
             redis.register_function{function_name = 'b', callback = name, flags = {'no-writes'}}"
        ));
        for source in [
            "local ready = false redis.register_function('f', function() ready = true end)",
            "local seen = {} redis.register_function('f', function() seen.x = 1 end)",
            "local seen local function f() seen.x = 1 end seen = {} redis.register_function('f', f)",
            "local function make() local seen = {} return function() seen.x = 1 end end
             redis.register_function('f', make())",
            "local function define() local seen = {} redis.register_function('f', function() seen.x = 1 end) end
             define()",
        ] {
            assert!(!stateless(source), "{source}");
        }
    }
}
