//! The parts of syntax that the clauses of a pipeline share.

use crate::arguments::Arguments;
use slotwise_foundation::resp::ErrorReply;

const CLAUSE_ARGUMENTS_MAX: usize = 4096;

impl<'a> Arguments<'a> {
    /// Takes a keyword that must come next.
    pub fn require(&mut self, keyword: &str) -> Result<(), ErrorReply> {
        self.accept(keyword)
            .then_some(())
            .ok_or_else(|| self.invalid(format_args!("Expected {keyword}")))
    }

    /// Takes `keyword` and its value, if they come next.
    pub fn option(&mut self, keyword: &str) -> Result<Option<&'a [u8]>, ErrorReply> {
        self.accept(keyword).then(|| self.value()).transpose()
    }

    /// Takes a name, without its optional `@`.
    pub fn property(&mut self) -> Result<&'a [u8], ErrorReply> {
        self.value()
            .map(|name| name.strip_prefix(b"@").unwrap_or(name))
    }

    /// Takes a positive integer.
    pub fn positive(&mut self) -> Result<usize, ErrorReply> {
        self.integer(1..=usize::MAX)
    }

    /// Takes a count, and that many arguments.
    pub fn clause(&mut self) -> Result<Arguments<'a>, ErrorReply> {
        self.counted(CLAUSE_ARGUMENTS_MAX)
    }

    /// Fails if an argument is left.
    pub fn end(&mut self) -> Result<(), ErrorReply> {
        self.keyword().map_or(Ok(()), |_| Err(self.unknown()))
    }
}
