//! What the handlers of several crates share. The handlers themselves are in `commands/` and `types/`.
//!
//! - `derived.rs`: propagates a value that a command has moved, copied or computed from other keys
//! - `draw.rs`: draws elements at random, for HRANDFIELD, SRANDMEMBER, ZRANDMEMBER and VRANDMEMBER
//! - `hash_fields.rs`: sets the fields of a hash, for HSET and FT.ADD
//! - `module_types.rs`: the key specifications and the access to values that the commands of module types share
//! - `parse.rs`: parses numbers among the arguments, with the bounds and the errors that several groups share

pub mod derived;
pub mod draw;
pub mod hash_fields;
pub mod module_types;
pub mod parse;
