//! Parses a REDUCE clause.

use super::parse::SORTED_ROWS_DEFAULT;
use super::plan::Sort;
use super::reducer::{Collect, Function, Reducer, Statistic};
use super::scope::Scope;
use crate::arguments::Arguments;
use crate::error_texts;
use crate::value::Value;
use slotwise_foundation::resp::ErrorReply;

/// As in Redis.
const SAMPLE_MAX: usize = 1000;

/// Returns the name of the result, and the reducer.
pub(super) fn parse_reducer(
    args: &mut Arguments<'_>,
    scope: &mut Scope,
    seed: u64,
) -> Result<(Vec<u8>, Reducer), ErrorReply> {
    let function = args.clone().value()?;
    args.keyword(); // errors name the function

    let mut list = args.clause()?;
    let name = args
        .option("AS")?
        .map_or_else(|| generated_name(function, list.clone()), <[u8]>::to_vec);
    let reducer = reducer(function, &mut list, scope, seed)?;
    list.end()?;
    Ok((name, reducer))
}

fn generated_name(function: &[u8], mut list: Arguments<'_>) -> Vec<u8> {
    let arguments: Vec<_> = std::iter::from_fn(|| list.property().ok()).collect();
    [b"__generated_alias", function, &arguments.join(&b',')]
        .concat()
        .to_ascii_lowercase()
}

fn reducer(
    name: &[u8],
    list: &mut Arguments<'_>,
    scope: &mut Scope,
    seed: u64,
) -> Result<Reducer, ErrorReply> {
    let upper = name.to_ascii_uppercase();
    let column = match &*upper {
        b"COUNT" | b"COLLECT" => None,
        _ => Some(list.property().and_then(|name| scope.read(name))),
    };
    let function = match &*upper {
        b"COUNT" if !list.is_empty() => {
            return Err(error_texts::search_argument("Count accepts 0 values only"));
        }
        b"COUNT" => Function::Count,
        b"SUM" => Function::Statistic(Statistic::Sum),
        b"AVG" => Function::Statistic(Statistic::Mean),
        b"STDDEV" => Function::Statistic(Statistic::Deviation),
        b"MIN" => Function::Statistic(Statistic::Min),
        b"MAX" => Function::Statistic(Statistic::Max),
        b"COUNT_DISTINCT" => Function::CountDistinct,
        b"COUNT_DISTINCTISH" => Function::EstimateDistinct,
        b"TOLIST" => Function::ToList,
        b"QUANTILE" => quantile(list)?,
        b"FIRST_VALUE" if list.accept("BY") => Function::First(scope.sort_keys(list)?),
        b"FIRST_VALUE" => Function::First(Vec::new()),
        b"RANDOM_SAMPLE" => match list.count()? {
            size @ ..=SAMPLE_MAX => Function::Sample { size, seed },
            _ => {
                return Err(error_texts::aggregate_limit(
                    "values in a sample",
                    SAMPLE_MAX,
                ));
            }
        },
        b"COLLECT" => Function::Collect(collect(list, scope)?),
        _ => return Err(error_texts::reducer_unknown(name)),
    };
    Ok(Reducer {
        function,
        column: column.transpose()?,
    })
}

fn quantile(list: &mut Arguments<'_>) -> Result<Function, ErrorReply> {
    let fraction = list
        .float(0.0..=1.0)
        .map_err(|_| list.invalid("Percentage must be between 0.0 and 1.0"))?;
    if !list.is_empty() {
        list.count()?; // the resolution of Redis's estimate; the result here is exact
    }
    Ok(Function::Quantile(fraction))
}

fn collect(list: &mut Arguments<'_>, scope: &mut Scope) -> Result<Collect, ErrorReply> {
    list.require("FIELDS")?;
    let mut collect = Collect {
        fields: collect_fields(list, scope)?,
        is_distinct: false,
        sort: Sort::default(),
    };
    loop {
        if list.accept("DISTINCT") {
            collect.is_distinct = true;
        } else if list.accept("SORTBY") {
            collect.sort.keys = scope.sort_keys(&mut list.clause()?)?;
            collect.sort.count.get_or_insert(SORTED_ROWS_DEFAULT);
        } else if list.accept("LIMIT") {
            collect.sort.offset = list.count()?;
            collect.sort.count = Some(list.count()?);
        } else {
            return Ok(collect);
        }
    }
}

fn collect_fields(
    list: &mut Arguments<'_>,
    scope: &mut Scope,
) -> Result<Vec<(Value, usize)>, ErrorReply> {
    let mut names = (!list.accept("*")).then(|| list.clause()).transpose()?;
    let mut columns = Vec::new();
    if names.as_mut().is_none_or(|names| names.accept("*")) {
        for (number, column) in scope.columns.iter_mut().enumerate() {
            column.is_used = true;
            columns.push(number);
        }
    }
    while let Some(names) = names.as_mut().filter(|names| !names.is_empty()) {
        let column = scope.read(names.property()?)?;
        if !columns.contains(&column) {
            columns.push(column);
        }
    }
    Ok(columns
        .into_iter()
        .map(|column| (Value::text(&scope.columns[column].name), column))
        .collect())
}
