//! Lists in RDB: written as quicklist nodes; also read element by element and as ziplists.

use std::ops::ControlFlow;

use super::code::value_type::{LIST, LIST_QUICKLIST, LIST_QUICKLIST_2, LIST_ZIPLIST};
use super::code::{NODE_PACKED, NODE_PLAIN};
use super::input::Input;
use super::limits::Limits;
use super::problem::{Halt, What};
use super::value::Part::{self, Each, Numbers, Text};
use super::value::{BATCH_BYTES, Codec};
use super::write::{Dialect, Writer};
use crate::structures::list::List;
use crate::structures::listpack::TextBuffer;
use crate::structures::quicklist::{End, Quicklist, Walked};

/// A partly read list.
pub struct Reader {
    kind: u8,
    /// Elements or nodes that follow.
    left: u64,
    list: Quicklist,
}

impl Codec for List {
    /// The index of the next node's first element.
    type Cursor = usize;
    type Reader = Reader;

    fn rdb_type(&self, _: Dialect) -> u8 {
        LIST_QUICKLIST_2
    }

    fn begin_write(&self, writer: &mut Writer) -> Option<usize> {
        match self {
            List::Packed(pack) => {
                writer.count(1);
                write_node(writer, Walked::Packed(pack));
                None
            }
            List::Quick(list) => {
                writer.count(list.nodes());
                Some(0)
            }
        }
    }

    fn write_batch(&self, writer: &mut Writer, index: &mut usize) -> bool {
        let List::Quick(list) = self else {
            panic!("a list that is written in batches stays a quicklist")
        };
        let full = writer.out.len() + BATCH_BYTES;
        *index += list.visit_nodes(*index, |node| {
            write_node(writer, node);
            match writer.out.len() >= full {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        *index >= list.len()
    }

    fn write_walked(&mut self, writer: &mut Writer, elements: usize, limits: &Limits) -> bool {
        let bytes = elements.saturating_mul(WALKED_BYTES_PER_ELEMENT);
        self.walk_step(bytes, limits.list, |node| write_node(writer, node))
    }

    fn outline(kind: u8) -> Option<&'static [Part]> {
        Some(match kind {
            LIST_ZIPLIST => &[Text],
            LIST | LIST_QUICKLIST => &[Each(&[Text])],
            LIST_QUICKLIST_2 => &[Each(&[Numbers(1), Text])],
            _ => return None,
        })
    }

    fn begin_read(kind: u8, input: &mut Input<'_>, _: &Limits) -> Result<Reader, Halt> {
        let left = match kind {
            LIST_ZIPLIST => 1,
            _ => input.length()?,
        };
        let list = Quicklist::new();
        Ok(Reader { kind, left, list })
    }

    fn read_element(
        Reader { kind, left, list }: &mut Reader,
        input: &mut Input<'_>,
        limits: &Limits,
    ) -> Result<Option<List>, Halt> {
        if *left == 0 {
            return Ok(Some(List::loaded(std::mem::take(list), limits.list)));
        }
        if *kind == LIST {
            let element = input.string()?;
            list.push(
                End::Tail,
                element.bytes(&mut TextBuffer::new()),
                limits.list,
            );
        } else {
            let nodes_before = list.nodes();
            read_node(*kind, input, list)?;
            list.compress_after_push(End::Tail, nodes_before, limits.list);
        }
        *left -= 1;
        Ok(None)
    }
}

/// Nodes are copied whole, so this many of their bytes cost as much as one element of another type.
const WALKED_BYTES_PER_ELEMENT: usize = 1024;

fn write_node(writer: &mut Writer, node: Walked<'_>) {
    match node {
        Walked::Packed(pack) => {
            writer.length(NODE_PACKED);
            writer.string(pack.bytes());
        }
        Walked::Plain(element) => {
            writer.length(NODE_PLAIN);
            writer.string(element);
        }
    }
}

fn read_node(kind: u8, input: &mut Input<'_>, list: &mut Quicklist) -> Result<(), Halt> {
    let at = input.at;
    if kind != LIST_QUICKLIST_2 {
        list.append_listpack(input.ziplist(at)?);
        return Ok(());
    }
    match input.length()? {
        NODE_PLAIN => {
            let element = input.string()?.into_vec();
            if element.is_empty() {
                return Err(input.bad_at(at, What::Odd));
            }
            list.append_plain(element.into());
        }
        NODE_PACKED => list.append_listpack(input.listpack(at)?),
        other => return Err(input.bad_at(at, What::Container(other))),
    }
    Ok(())
}
