//! The SEARCH, VSIM and COMBINE clauses of FT.HYBRID.

use std::ops::RangeInclusive;

use slotwise_foundation::base::number::parse_u64;
use slotwise_foundation::resp::ErrorReply;
use slotwise_search::aggregate::Combine;
use slotwise_search::arguments::Arguments;
use slotwise_search::{Scorer, error_texts};

const YIELD: &str = "YIELD_SCORE_AS";
const NON_NEGATIVE: RangeInclusive<f64> = 0.0..=f64::MAX;
/// The name of the distance in the vector query.
pub(super) const DISTANCE: &str = "__hybrid_distance";

#[derive(Default)]
pub(super) struct VectorClause<'a> {
    pub field: &'a [u8],
    parameter: &'a [u8],
    pub filter: Option<&'a [u8]>,
    k: usize,
    pub radius: Option<f64>,
    pub epsilon: Option<f64>,
    /// EF_RUNTIME, EPSILON and POLICY, as query attributes.
    tuning: String,
}

pub(super) struct HybridOptions<'a> {
    pub text: &'a [u8],
    pub scorer: Option<Scorer>,
    pub vector: VectorClause<'a>,
    pub combine: Combine,
    has_combine: bool,
    pub explains_scores: bool,
    pub window: usize,
    /// Of the text score, the similarity and the combined score.
    pub score_names: [Option<&'a [u8]>; 3],
}

impl<'a> HybridOptions<'a> {
    pub fn parse(words: &mut Arguments<'a>) -> Result<Self, ErrorReply> {
        words.accept("2"); // the optional number of searches
        words.require("SEARCH")?;
        let mut options = HybridOptions {
            text: words.value()?,
            scorer: None,
            vector: VectorClause {
                k: 10,
                ..VectorClause::default()
            },
            combine: Combine::ReciprocalRank(60.0),
            has_combine: false,
            explains_scores: false,
            window: 20,
            score_names: [None; 3],
        };
        loop {
            if words.accept("SCORER") {
                options.scorer = Some(words.parsed(Scorer::parse)?);
            } else if words.accept(YIELD) {
                options.score_names[0] = Some(words.value()?);
            } else {
                break;
            }
        }
        options.parse_vector(words)?;
        Ok(options)
    }

    /// Consumes COMBINE or EXPLAINSCORE, which may stand anywhere among the steps. False if something else comes next.
    pub fn parse_clause(&mut self, words: &mut Arguments<'a>) -> Result<bool, ErrorReply> {
        if words.accept("EXPLAINSCORE") {
            self.explains_scores = true;
            return Ok(true);
        }
        if !words.accept("COMBINE") {
            return Ok(false);
        }
        if std::mem::replace(&mut self.has_combine, true) {
            return Err(words.invalid("Argument specified multiple times"));
        }
        self.parse_combine(words).map(|()| true)
    }

    fn parse_vector(&mut self, words: &mut Arguments<'a>) -> Result<(), ErrorReply> {
        words.require("VSIM")?;
        self.vector.field = words.property()?;
        let parameter = words.value()?.strip_prefix(b"$");
        self.vector.parameter =
            parameter.ok_or_else(|| words.invalid("Expected a parameter name starting with $"))?;
        let is_knn = words.accept("KNN");
        if is_knn || words.accept("RANGE") {
            self.parse_method(method_arguments(words)?, is_knn)?;
        }
        if words.accept("FILTER") {
            let is_counted = parse_u64(words.clone().value()?).is_some();
            let mut counted = is_counted.then(|| words.clause()).transpose()?;
            let filter = counted.as_mut().unwrap_or(words);
            self.vector.filter = Some(filter.value()?).filter(|it| it.trim_ascii() != b"*");
            self.vector.parse_policy(filter)?;
            counted.as_mut().map_or(Ok(()), Arguments::end)?;
        }
        self.score_names[1] = words.option(YIELD)?.or(self.score_names[1]);
        Ok(())
    }

    fn parse_method(&mut self, mut list: Arguments<'a>, is_knn: bool) -> Result<(), ErrorReply> {
        let vector = &mut self.vector;
        let invalid = |name: &'static str| {
            move |_: ErrorReply| error_texts::search_argument(format_args!("Invalid {name} value"))
        };
        while let Some(keyword) = list.keyword() {
            match (&keyword[..], is_knn) {
                (b"K", true) => vector.k = list.positive().map_err(invalid("K"))?,
                (b"EF_RUNTIME", true) => {
                    vector.tuning = format!(
                        "; $EF_RUNTIME: {}",
                        list.positive().map_err(invalid("EF_RUNTIME"))?
                    )
                }
                (b"SHARD_K_RATIO", true) => {
                    _ = list
                        .float(f64::MIN_POSITIVE..=1.0)
                        .map_err(invalid("shard k ratio"))?
                }
                (b"RADIUS", false) => {
                    vector.radius = Some(list.float(NON_NEGATIVE).map_err(invalid("RADIUS"))?)
                }
                (b"EPSILON", false) => {
                    let epsilon = list
                        .float(f64::MIN_POSITIVE..=f64::MAX)
                        .map_err(invalid("EPSILON"))?;
                    vector.epsilon = Some(epsilon);
                    vector.tuning = format!("; $EPSILON: {epsilon}");
                }
                (b"YIELD_SCORE_AS", _) => self.score_names[1] = Some(list.value()?),
                _ => return Err(list.unknown_in(if is_knn { "KNN" } else { "RANGE" })),
            }
        }
        if is_knn || vector.radius.is_some() {
            Ok(())
        } else {
            Err(error_texts::search_argument(
                "Missing required argument RADIUS",
            ))
        }
    }

    fn parse_combine(&mut self, words: &mut Arguments<'a>) -> Result<(), ErrorReply> {
        if words.accept("LINEAR") {
            self.combine = Combine::Linear([0.3, 0.7]);
        } else if !words.accept("RRF") {
            return Err(words.invalid("Expected RRF or LINEAR"));
        }
        // redis-py omits the count if there are no options.
        if words.clone().count().is_ok() {
            let mut list = words.clause()?;
            while let Some(keyword) = list.keyword() {
                match (&keyword[..], &mut self.combine) {
                    (b"CONSTANT", Combine::ReciprocalRank(constant)) => {
                        *constant = list.float(NON_NEGATIVE)?
                    }
                    (b"ALPHA", Combine::Linear([weight, _]))
                    | (b"BETA", Combine::Linear([_, weight])) => {
                        *weight = list.float(f64::MIN..=f64::MAX)?
                    }
                    (b"WINDOW", _) => self.window = list.positive()?,
                    (b"YIELD_SCORE_AS", _) => self.score_names[2] = Some(list.value()?),
                    _ => return Err(list.unknown()),
                }
            }
        }
        self.score_names[2] = words.option(YIELD)?.or(self.score_names[2]);
        Ok(())
    }
}

impl VectorClause<'_> {
    fn parse_policy(&mut self, words: &mut Arguments<'_>) -> Result<(), ErrorReply> {
        loop {
            if words.accept("BATCH_SIZE") {
                words.positive()?;
            } else if !words.accept("POLICY") {
                return Ok(());
            } else if words.accept("ADHOC") || words.accept("ADHOC_BF") {
                self.tuning += "; $HYBRID_POLICY: ADHOC_BF";
            } else if !words.accept("BATCHES") {
                return Err(error_texts::search_argument(
                    "POLICY: Invalid value for argument",
                ));
            }
        }
    }

    /// The clause in the query language. The filter must be a valid query by itself.
    pub fn query(&self, filter: Option<&[u8]>, window: usize) -> Vec<u8> {
        let (field, parameter) = (escaped(self.field), escaped(self.parameter));
        let attributes =
            format!("]=>{{$YIELD_DISTANCE_AS: {DISTANCE}{}}}", self.tuning).into_bytes();
        let filter = filter.map(|filter| [b"(", filter, b")"].concat());
        match self.radius {
            Some(radius) => {
                let range = format!(":[VECTOR_RANGE {radius} $").into_bytes();
                [
                    filter.unwrap_or_default(),
                    b" @".to_vec(),
                    field,
                    range,
                    parameter,
                    attributes,
                ]
                .concat()
            }
            None => {
                let knn = format!("=>[KNN {} @", self.k.min(window)).into_bytes();
                [
                    filter.unwrap_or(b"*".to_vec()),
                    knn,
                    field,
                    b" $".to_vec(),
                    parameter,
                    attributes,
                ]
                .concat()
            }
        }
    }
}

/// Takes the count and the arguments of KNN or RANGE.
fn method_arguments<'a>(words: &mut Arguments<'a>) -> Result<Arguments<'a>, ErrorReply> {
    let mut ahead = words.clone();
    let count = ahead.count().map_err(|_| {
        error_texts::search_argument("Invalid argument count: expected an unsigned integer")
    })?;
    let provided = (0..count).take_while(|_| ahead.value().is_ok()).count();
    if provided < count {
        return Err(error_texts::search_argument(format_args!(
            "Expected arguments {count}, but {provided} were provided"
        )));
    }
    words.clause()
}

fn escaped(name: &[u8]) -> Vec<u8> {
    let is_special =
        |byte: u8| byte != b'_' && (byte.is_ascii_punctuation() || byte.is_ascii_whitespace());
    name.iter()
        .flat_map(|&byte| is_special(byte).then_some(b'\\').into_iter().chain([byte]))
        .collect()
}
