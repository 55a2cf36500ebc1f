//! The arguments that VADD and VSIM share.

use std::ops::RangeInclusive;

use slotwise_foundation::base::number::{parse_f64, parse_i64};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_vector::set::Projection;
use slotwise_vector::{DIMENSION_MAX, error_texts};

fn size_in(argument: &[u8], range: RangeInclusive<usize>) -> Option<usize> {
    usize::try_from(parse_i64(argument)?)
        .ok()
        .filter(|it| range.contains(it))
}

/// The value of the option `name`.
pub(super) fn option_value(
    name: &str,
    argument: &[u8],
    range: RangeInclusive<usize>,
) -> Result<usize, ErrorReply> {
    size_in(argument, range).ok_or_else(|| error_texts::vector_argument(name))
}

/// A dimension.
pub(super) fn dimension(argument: &[u8]) -> Result<usize, ErrorReply> {
    size_in(argument, 1..=DIMENSION_MAX).ok_or(error_texts::VECTOR_SPECIFICATION)
}

/// Parses `FP32 blob` or `VALUES count value...` at `at`. Returns the vector and the index of the next argument.
pub(super) fn vector(args: &Args<'_>, at: usize) -> Result<(Vec<f32>, usize), ErrorReply> {
    let operand = args.opt(at + 1).ok_or(error_texts::VECTOR_SPECIFICATION)?;
    if args.is(at, "VALUES") {
        let end = at + 2 + dimension(operand)?;
        let values: Option<_> = (at + 2..end)
            .map(|at| Some(parse_f64(args.opt(at)?)? as f32))
            .collect();
        return Ok((values.ok_or(error_texts::VECTOR_SPECIFICATION)?, end));
    }
    match operand.as_chunks() {
        (values, []) if args.is(at, "FP32") && (1..=DIMENSION_MAX).contains(&values.len()) => Ok((
            values.iter().map(|it| f32::from_le_bytes(*it)).collect(),
            at + 2,
        )),
        _ => Err(error_texts::VECTOR_SPECIFICATION),
    }
}

/// Reduces the dimension of a client's vector.
pub(super) fn project(projection: &Projection, vector: &[f32]) -> Result<Vec<f32>, ErrorReply> {
    if vector.len() != projection.input_dimension {
        return Err(error_texts::vector_input_dimension(
            vector.len(),
            projection.input_dimension,
        ));
    }
    Ok(projection.apply(vector))
}
