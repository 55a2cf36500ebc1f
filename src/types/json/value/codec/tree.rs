//! Version 0 of `ReJSON-RL`: the nodes of a document in preorder, converted to JSON text. A node is an integer for its kind, then:
//!
//! | Kind | Node | Fields |
//! |--:|---|---|
//! | 1 | null | |
//! | 2 | string | the string |
//! | 4 | float | a double |
//! | 8 | integer | an integer |
//! | 16 | boolean | the string `1` or `0` |
//! | 32 | object | the number of members. Each is the integer 128, its name and a node. |
//! | 64 | array | the number of elements |

use crate::{DEPTH_MAX, Number, write_string};
use slotwise_foundation::codec::module::ModuleInput;
use slotwise_foundation::codec::problem::Halt;

const MEMBER: u64 = 128;

/// For each open container, its closing bracket and the number of its children that are not complete.
#[derive(Default)]
pub(super) struct Tree(Vec<(u8, u64)>);

impl Tree {
    /// Appends the text of the next node; true if it was the last. If input is missing, nothing changes.
    pub fn read_node(
        &mut self,
        input: &mut ModuleInput<'_, '_>,
        out: &mut Vec<u8>,
    ) -> Result<bool, Halt> {
        let mut text = Vec::new();
        if let Some((b'}', _)) = self.0.last() {
            if input.unsigned()? != MEMBER {
                return Err(input.invalid("expected a member of a JSON object"));
            }
            write_string(&input.string()?, &mut text);
            text.push(b':');
        }
        match input.unsigned()? {
            1 => text.extend(b"null"),
            2 => write_string(&input.string()?, &mut text),
            4 => match input.double()? {
                value if value.is_finite() => Number::Float(value).write(&mut text),
                _ => return Err(input.invalid("a JSON number is not finite")),
            },
            8 => Number::Int(input.unsigned()? as i64).write(&mut text),
            16 => text.extend(input.string()?.starts_with(b"1").to_string().bytes()),
            kind @ (32 | 64) if self.0.len() < DEPTH_MAX => {
                let [open, close] = if kind == 32 { *b"{}" } else { *b"[]" };
                text.push(open);
                if let children @ 1.. = input.unsigned()? {
                    self.0.push((close, children));
                    out.extend(text);
                    return Ok(false);
                }
                text.push(close);
            }
            _ => return Err(input.invalid("an unknown or too deeply nested JSON node")),
        }
        out.extend(text);
        while let Some((close, children)) = self.0.pop() {
            if children > 1 {
                self.0.push((close, children - 1));
                out.push(b',');
                return Ok(false);
            }
            out.push(close);
        }
        Ok(true)
    }
}
