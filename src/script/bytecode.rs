//! Reads the Lua 5.1 bytecode that this server's own compiler has produced, for static analysis.

/// A compiled function.
#[derive(Debug, Default)]
pub(super) struct Prototype<'a> {
    pub upvalues: usize,
    pub parameters: usize,
    pub is_variadic: bool,
    pub registers: usize,
    pub code: Vec<Instruction>,
    pub constants: Vec<Constant<'a>>,
    pub children: Vec<Prototype<'a>>,
}

/// A constant of a function.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Constant<'a> {
    Text(&'a [u8]),
    Number(f64),
    /// Nil or a boolean.
    Other,
}

/// The opcodes, in Lua's numbering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op {
    Move,
    LoadConstant,
    LoadBool,
    LoadNil,
    GetUpvalue,
    GetGlobal,
    GetTable,
    SetGlobal,
    SetUpvalue,
    SetTable,
    NewTable,
    Method,
    Arithmetic,
    Unary,
    Length,
    Concat,
    Jump,
    Compare,
    Test,
    TestSet,
    Call,
    Return,
    ForLoop,
    ForPrepare,
    IteratorLoop,
    SetList,
    Close,
    Closure,
    Vararg,
    Unknown,
}

/// One instruction: an opcode and the operands A, B and C, or A and Bx.
#[derive(Clone, Copy, Debug)]
pub(super) struct Instruction(u32);

/// Operands B and C from this value on name a constant instead of a register.
pub(super) const FIRST_CONSTANT: usize = 256;

impl Instruction {
    pub fn op(self) -> Op {
        match self.0 & 63 {
            0 => Op::Move,
            1 => Op::LoadConstant,
            2 => Op::LoadBool,
            3 => Op::LoadNil,
            4 => Op::GetUpvalue,
            5 => Op::GetGlobal,
            6 => Op::GetTable,
            7 => Op::SetGlobal,
            8 => Op::SetUpvalue,
            9 => Op::SetTable,
            10 => Op::NewTable,
            11 => Op::Method,
            12..=17 => Op::Arithmetic,
            18 | 19 => Op::Unary,
            20 => Op::Length,
            21 => Op::Concat,
            22 => Op::Jump,
            23..=25 => Op::Compare,
            26 => Op::Test,
            27 => Op::TestSet,
            28 | 29 => Op::Call, // a tail call is followed by a return
            30 => Op::Return,
            31 => Op::ForLoop,
            32 => Op::ForPrepare,
            33 => Op::IteratorLoop,
            34 => Op::SetList,
            35 => Op::Close,
            36 => Op::Closure,
            37 => Op::Vararg,
            _ => Op::Unknown,
        }
    }

    pub fn a(self) -> usize {
        (self.0 >> 6 & 0xff) as usize
    }

    pub fn b(self) -> usize {
        (self.0 >> 23) as usize
    }

    pub fn c(self) -> usize {
        (self.0 >> 14 & 0x1ff) as usize
    }

    pub fn bx(self) -> usize {
        (self.0 >> 14) as usize
    }

    /// The target of a jump at `pc`.
    pub fn target(self, pc: usize) -> Option<usize> {
        const BIAS: usize = (1 << 17) - 1;
        (pc + 1 + self.bx()).checked_sub(BIAS)
    }
}

/// Parses the output of `lua_dump`.
pub(super) fn parse(dump: &[u8]) -> Option<Prototype<'_>> {
    // Version, format, little-endian, and the sizes of int, size_t, an instruction and a number.
    let rest = dump.strip_prefix(b"\x1bLua\x51\x00\x01\x04\x08\x04\x08\x00")?;
    Reader(rest).function()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn word(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.bytes(4)?.try_into().ok()?))
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = u64::from_le_bytes(self.bytes(8)?.try_into().ok()?);
        let terminated = self.bytes(usize::try_from(length).ok()?)?;
        Some(terminated.strip_suffix(b"\0").unwrap_or(terminated))
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.word()?).map(|_| item(self)).collect()
    }

    fn constant(&mut self) -> Option<Constant<'a>> {
        match self.bytes(1)?[0] {
            0 => Some(Constant::Other),
            1 => self.bytes(1).map(|_| Constant::Other),
            3 => Some(Constant::Number(f64::from_le_bytes(
                self.bytes(8)?.try_into().ok()?,
            ))),
            4 => self.string().map(Constant::Text),
            _ => None,
        }
    }

    /// The compiler limits the nesting of functions, which bounds this recursion.
    fn function(&mut self) -> Option<Prototype<'a>> {
        self.string()?; // source name
        self.bytes(8)?; // first and last line
        let sizes = self.bytes(4)?;
        let prototype = Prototype {
            upvalues: sizes[0].into(),
            parameters: sizes[1].into(),
            is_variadic: sizes[2] != 0,
            registers: sizes[3].into(),
            code: self.list(|reader| reader.word().map(Instruction))?,
            constants: self.list(Self::constant)?,
            children: self.list(Self::function)?,
        };
        self.list(Self::word)?; // line numbers
        self.list(|reader| reader.string().and(reader.bytes(8)))?; // local variables
        self.list(Self::string)?; // upvalue names
        Some(prototype)
    }
}
