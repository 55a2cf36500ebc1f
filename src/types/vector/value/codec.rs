//! Vector sets in RDB: the module type `vectorset`, version 0.
//!
//! ```text
//!   set     = dimension, count, quantization + 256 * M, flags, [input dimension, matrix], element*
//!   element = name, [attributes], codes, n, and n integers:
//!             ID, top level + 2^24 * format, level*, range(f32) << 32 | length(f32)
//!   level   = link count, capacity, linked IDs, [in format 1: the worst link]
//! ```
//!
//! Format 0 is written, which saves a distance per link: Redis finds the worst links while it loads.

use std::sync::Arc;

use crate::set::{Export, Import, Projection, Quantization, Shape, StoredVector, VectorSet};
use crate::{DIMENSION_MAX, M_MAX};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::BATCH_BYTES;
use slotwise_foundation::codec::module::{
    ModuleCodec, ModuleInput, ModuleType, ModuleWriter, StringReader,
};
use slotwise_foundation::codec::problem::Halt;

const HAS_PROJECTION: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;
const FORMAT_SHIFT: u32 = 24;
/// The most integers of one element.
const INTEGERS_MAX: u64 = 1 << 18;
/// What one batch spends on linking, before the first element can be written.
const LINKING_NS: u64 = 200_000;

/// A partly read set.
pub struct Reader {
    shape: Shape,
    /// The projection matrix, until it is complete.
    matrix: Option<StringReader>,
    has_attributes: bool,
    remaining: u64,
    import: Option<Import>,
}

impl ModuleCodec for VectorSet {
    const TYPE: ModuleType = ModuleType::new(Module::VectorSet, "vectorset", 0..=0);

    /// `None` before the first batch.
    type Cursor = Option<Export>;
    type Reader = Reader;

    fn begin_write(&self, writer: &mut ModuleWriter<'_>) -> Option<Option<Export>> {
        let shape = self.shape();
        writer.unsigned(shape.dimension as u64);
        writer.unsigned(self.count() as u64);
        writer.unsigned(shape.quantization as u64 | (shape.m as u64) << 8);
        writer.unsigned(
            u64::from(shape.projection.is_some()) * HAS_PROJECTION
                + u64::from(self.attributed() > 0) * HAS_ATTRIBUTES,
        );
        if let Some(projection) = &shape.projection {
            writer.unsigned(projection.input_dimension as u64);
            writer.begin_string(projection.matrix.len());
        }
        Some(None)
    }

    fn write_batch(&self, writer: &mut ModuleWriter<'_>, cursor: &mut Option<Export>) -> bool {
        write_some(cursor.get_or_insert_with(|| Export::of(self)), writer)
    }

    fn write_walked(&mut self, writer: &mut ModuleWriter<'_>, _: usize) -> bool {
        self.export()
            .is_none_or(|export| write_some(export, writer))
    }

    fn begin_read(_: u16, input: &mut ModuleInput<'_, '_>) -> Result<Reader, Halt> {
        let (dimension, remaining) = (read_dimension(input)?, input.unsigned()?);
        let (parameters, flags) = (input.unsigned()?, input.unsigned()?);
        let quantization = match parameters & 0xff {
            0 => Quantization::F32,
            1 => Quantization::Int8,
            2 => Quantization::Bits,
            _ => return Err(input.invalid("an unknown quantization")),
        };
        let m = (parameters >> 8) as usize;
        if !(2..=M_MAX).contains(&m) || flags > HAS_PROJECTION | HAS_ATTRIBUTES || remaining == 0 {
            return Err(input.invalid("an invalid vector set header"));
        }
        let (mut projection, mut matrix) = (None, None);
        if flags & HAS_PROJECTION != 0 {
            let input_dimension = read_dimension(input)?;
            if matrix.insert(input.begin_string()?).declared_len()
                != 4 * dimension * input_dimension
            {
                return Err(input.invalid("the projection matrix has the wrong size"));
            }
            projection = Some(Projection {
                input_dimension,
                matrix: Arc::default(),
            });
        }
        let shape = Shape {
            dimension,
            quantization,
            m,
            projection,
        };
        Ok(Reader {
            shape,
            matrix,
            has_attributes: flags & HAS_ATTRIBUTES != 0,
            remaining,
            import: None,
        })
    }

    fn read_element(
        reader: &mut Reader,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Option<VectorSet>, Halt> {
        if let (Some(string), Some(projection)) = (&mut reader.matrix, &mut reader.shape.projection)
        {
            if input.string_piece_into(string, Arc::make_mut(&mut projection.matrix))? {
                reader.matrix = None;
            }
            return Ok(None);
        }
        let name = input.string()?;
        let attributes = reader
            .has_attributes
            .then(|| input.string())
            .transpose()?
            .unwrap_or_default();
        let (codes, count) = (input.string()?, input.unsigned()?);
        if count > INTEGERS_MAX {
            return Err(input.invalid("an element has too many links"));
        }
        let integers = (0..count)
            .map(|_| input.unsigned())
            .collect::<Result<Vec<_>, _>>()?;
        let (id, levels, floats) = split_integers(&integers)
            .ok_or_else(|| input.invalid("an element has invalid links"))?;
        let vector = StoredVector {
            codes: &codes,
            range: f32::from_bits((floats >> 32) as u32),
            length: f32::from_bits(floats as u32),
        };
        let import = reader
            .import
            .get_or_insert_with(|| Import::new(reader.shape.clone()));
        import
            .add(id, (&name, &attributes), vector, &levels)
            .map_err(|reason| input.invalid(reason))?;
        reader.remaining -= 1;
        Ok(reader
            .import
            .take_if(|_| reader.remaining == 0)
            .map(Import::finish))
    }
}

fn read_dimension(input: &mut ModuleInput<'_, '_>) -> Result<usize, Halt> {
    match input.unsigned()? as usize {
        dimension @ 1..=DIMENSION_MAX => Ok(dimension),
        _ => Err(input.invalid("an invalid vector dimension")),
    }
}

/// An element's ID, its links in each level, and its two floats.
fn split_integers(integers: &[u64]) -> Option<(u64, Vec<&[u64]>, u64)> {
    let ([id, header], mut rest) = integers.split_first_chunk()?;
    let format = Some(header >> FORMAT_SHIFT).filter(|it| *it <= 1)?;
    let mut levels = Vec::new();
    for _ in 0..=header % (1 << FORMAT_SHIFT) {
        let count = rest.split_off(..2)?[0];
        levels.push(rest.split_off(..count as usize)?);
        rest.split_off(..format as usize)?;
    }
    Some((*id, levels, *rest.first()?))
}

/// Writes one batch; true after the last.
fn write_some(export: &mut Export, writer: &mut ModuleWriter<'_>) -> bool {
    let set = &mut export.set;
    if set.needs_maintenance() {
        set.maintain(LINKING_NS);
        return false;
    }
    if let Some(projection) = &set.shape().projection
        && let Some(piece) = projection.matrix[export.matrix_bytes..]
            .chunks(BATCH_BYTES)
            .next()
    {
        writer.string_piece(piece);
        export.matrix_bytes += piece.len();
        return false;
    }
    let (full, count) = (writer.buffered() + BATCH_BYTES, set.count() as u32);
    while export.node < count && writer.buffered() < full {
        write_element(set, export.node, writer);
        export.node += 1;
    }
    export.node == count
}

fn write_element(set: &VectorSet, node: u32, writer: &mut ModuleWriter<'_>) {
    let (element, vector, levels) = (set.element(node), set.stored_vector(node), set.links(node));
    writer.string(element.name());
    if set.attributed() > 0 {
        writer.string(element.attributes().unwrap_or_default());
    }
    writer.begin_string(vector.codes.len()); // codes do not compress
    writer.string_piece(vector.codes);
    writer.unsigned(
        3 + levels
            .iter()
            .map(|links| 2 + links.len() as u64)
            .sum::<u64>(),
    );
    let id = |node: u32| u64::from(node) + 1;
    writer.unsigned(id(node));
    writer.unsigned(levels.len() as u64 - 1);
    for (level, links) in levels.iter().enumerate() {
        writer.unsigned(links.len() as u64);
        writer.unsigned(set.shape().m as u64 * if level == 0 { 2 } else { 1 });
        links.iter().for_each(|link| writer.unsigned(id(*link)));
    }
    writer.unsigned(u64::from(vector.range.to_bits()) << 32 | u64::from(vector.length.to_bits()));
}
