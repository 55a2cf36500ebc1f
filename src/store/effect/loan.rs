//! The log records of a command that is replayed with the keys of several shards.
//!
//! ```text
//! log of the destination    SLOTWISE-BORROW-1 <number> <shard>,<shard>,... <command> <argument>...
//! log of each other shard   SLOTWISE-LEND-1 <number> <shard of the destination>
//! ```
//!
//! They are parts of one transaction, so recovery keeps all or none. The number is one more than the highest of any earlier loan of
//! these shards, so it ascends in each log. `recovery/rendezvous.rs` replays them.

use slotwise_foundation::base::number::{format_i64, parse_i64};
use slotwise_foundation::resp::request::Args;

const BORROW: &[u8] = b"SLOTWISE-BORROW-1";
const LEND: &[u8] = b"SLOTWISE-LEND-1";
/// The arguments that precede the command in a [`Loan::Borrow`].
const HEADER_ARGUMENTS: usize = 3;

/// One log's record of a loan.
pub enum Loan<'a> {
    /// The command runs with this shard and those of the lenders.
    Borrow {
        /// The same in all records of the loan.
        number: u64,
        /// The other shards, ascending.
        lenders: Vec<usize>,
        /// The request as it was received.
        command: Args<'a>,
    },
    /// The log of another shard has a command that needs this shard as it is now.
    Lend {
        /// The same in all records of the loan.
        number: u64,
        /// That shard.
        borrower: usize,
    },
}

impl<'a> Loan<'a> {
    /// Parses a logged command; `None` if it is no valid record of a loan.
    pub fn parse(args: &Args<'a>) -> Option<Self> {
        let unsigned = |text: &[u8]| usize::try_from(parse_i64(text)?).ok();
        let number = || Some(unsigned(args.get(1))? as u64).filter(|it| *it > 0);
        match (args.get(0), args.len()) {
            (LEND, HEADER_ARGUMENTS) => Some(Loan::Lend {
                number: number()?,
                borrower: unsigned(args.get(2))?,
            }),
            (BORROW, count) if count > HEADER_ARGUMENTS => {
                let lenders = args.get(2).split(|byte| *byte == b',').map(unsigned);
                let lenders: Vec<usize> = lenders.collect::<Option<_>>()?;
                lenders.is_sorted_by(|a, b| a < b).then_some(Loan::Borrow {
                    number: number()?,
                    lenders,
                    command: args.from(HEADER_ARGUMENTS),
                })
            }
            _ => None,
        }
    }

    /// The same in every record of the loan.
    pub fn number(&self) -> u64 {
        match self {
            Loan::Borrow { number, .. } | Loan::Lend { number, .. } => *number,
        }
    }

    /// The other shards that the record names.
    pub fn partners(&self) -> &[usize] {
        match self {
            Loan::Borrow { lenders, .. } => lenders,
            Loan::Lend { borrower, .. } => std::slice::from_ref(borrower),
        }
    }

    /// Passes the record's arguments to `write`.
    pub(super) fn encode(&self, write: impl FnOnce(&[&[u8]])) {
        let number = format_i64(self.number() as i64);
        let partners: Vec<String> = self.partners().iter().map(usize::to_string).collect();
        let partners = partners.join(",");
        let mut parts = vec![LEND, &number, partners.as_bytes()];
        if let Loan::Borrow { command, .. } = self {
            parts[0] = BORROW;
            parts.extend(command.iter_from(0));
        }
        write(&parts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::resp::request::{Caller, OwnedArgs};

    fn encoded_again(line: &str) -> Option<String> {
        let words: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
        let mut text = Vec::new();
        Loan::parse(&words.args(Caller::default()))?.encode(|parts| text = parts.join(&b' '));
        String::from_utf8(text).ok()
    }

    #[test]
    fn only_valid_records_are_parsed() {
        for valid in ["SLOTWISE-LEND-1 7 0", "SLOTWISE-BORROW-1 7 1,12 RENAME a b"] {
            assert_eq!(encoded_again(valid).as_deref(), Some(valid));
        }
        for invalid in [
            "SLOTWISE-LEND-1",
            "SLOTWISE-LEND-1 0 1",
            "SLOTWISE-LEND-1 7 1,2",
            "SLOTWISE-LEND-2 7 1",
            "SLOTWISE-BORROW-1 7 1",
            "SLOTWISE-BORROW-1 7 1,1 RENAME a b",
            "SLOTWISE-BORROW-1 -7 1 RENAME a b",
        ] {
            assert_eq!(encoded_again(invalid), None, "{invalid}");
        }
    }
}
