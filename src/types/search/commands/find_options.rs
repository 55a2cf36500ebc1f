//! The syntax of FT.SEARCH.

use super::matching::MatchOptions;
use slotwise_dispatch::query::Origin;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_search::arguments::Arguments;
use slotwise_search::schema::{FIELDS_MAX, KeyType, Schema};
use slotwise_search::{Filter, Summary, TagScoring, error_texts};

/// The most arguments of RETURN: each field of the largest schema with AS and a name.
const RETURN_MAX: usize = 3 * FIELDS_MAX;
/// The most bytes of a highlighting tag or a separator, which a reply repeats.
const MARKER_BYTES_MAX: usize = 1024;

/// HIGHLIGHT or SUMMARIZE.
pub(super) struct Markup<T> {
    /// Empty for all fields.
    pub fields: Vec<Vec<u8>>,
    style: T,
}

impl<T> Markup<T> {
    /// The style, if it applies to this field.
    pub fn of(&self, name: &[u8]) -> Option<&T> {
        (self.fields.is_empty() || self.fields.iter().any(|field| field == name))
            .then_some(&self.style)
    }
}

/// The options that select and present the matches.
#[derive(Default)]
pub(super) struct FindOptions {
    pub offset: usize,
    pub count: usize,
    /// The field, and whether the order is descending.
    pub sort_by: Option<(Vec<u8>, bool)>,
    /// Each field or path, with its name in the reply.
    pub returned: Option<Vec<(Vec<u8>, Vec<u8>)>>,
    pub without_count: bool,
    pub no_content: bool,
    pub with_scores: bool,
    pub explain_scores: bool,
    pub with_payloads: bool,
    pub with_sort_keys: bool,
    /// FORMAT EXPAND: JSON values are returned as RESP3 values.
    pub expands: bool,
    pub highlight: Option<Markup<[Vec<u8>; 2]>>,
    pub summary: Option<Markup<Summary>>,
}

impl FindOptions {
    /// Parses the arguments after the query.
    pub fn parse(
        args: &Args<'_>,
        schema: &Schema,
        origin: &Origin<'_>,
    ) -> Result<(FindOptions, MatchOptions), ErrorReply> {
        let most = origin.shard.config.search_max_search_results;
        let mut options = FindOptions {
            count: most.min(10),
            ..FindOptions::default()
        };
        let (mut matching, mut words) = (MatchOptions::new(origin, args), Arguments::new(args, 3));
        while !words.is_empty() {
            if !matching.parse_one(args, &mut words.at)? {
                options.parse_one(&mut words, &mut matching.query.filters)?;
            }
        }
        if options.count == 0 && options.offset > 0 {
            return Err(error_texts::LIMIT_OFFSET_WITHOUT_COUNT);
        }
        for (name, number) in [("LIMIT", options.count), ("OFFSET", options.offset)] {
            if number > most {
                return Err(error_texts::search_limit(format_args!(
                    "{name} exceeds maximum of {most}"
                )));
            }
        }
        options
            .validate(schema, args.caller.resp3)
            .map_err(error_texts::search_argument)?;
        options.count = options.count.min(most - options.offset);
        options.no_content |= options.returned.as_ref().is_some_and(Vec::is_empty);
        if !options.with_scores && matching.query.tag_scoring == TagScoring::Always {
            matching.query.tag_scoring = TagScoring::OrderOnly;
        }
        Ok((options, matching))
    }

    fn parse_one(
        &mut self,
        words: &mut Arguments<'_>,
        filters: &mut Vec<Filter>,
    ) -> Result<(), ErrorReply> {
        let keyword = words.keyword().unwrap_or_default();
        let too_few = match &keyword[..] {
            b"FILTER" => "FILTER requires 3 arguments",
            _ => "GEOFILTER requires 5 arguments",
        };
        let mut value = || {
            words
                .value()
                .map(<[u8]>::to_vec)
                .map_err(|_| error_texts::search_argument(too_few))
        };
        match &keyword[..] {
            b"FILTER" => filters.push(Filter::Numeric {
                field: value()?,
                min: value()?,
                max: value()?,
            }),
            b"GEOFILTER" => filters.push(Filter::Geo {
                field: value()?,
                arguments: [value()?, value()?, value()?, value()?],
            }),
            b"NOCONTENT" => self.no_content = true,
            b"WITHSCORES" => self.with_scores = true,
            b"EXPLAINSCORE" => self.explain_scores = true,
            b"WITHPAYLOADS" => self.with_payloads = true,
            b"WITHSORTKEYS" => self.with_sort_keys = true,
            b"WITHCOUNT" => self.without_count = false,
            b"WITHOUTCOUNT" => self.without_count = true,
            b"LIMIT" => (self.offset, self.count) = (words.count()?, words.count()?),
            b"SORTBY" if self.sort_by.is_some() => {
                return Err(error_texts::search_argument(
                    "Multiple SORTBY steps are not allowed",
                ));
            }
            b"SORTBY" => {
                self.sort_by = Some((
                    unprefixed(words.value()?),
                    !words.accept("ASC") && words.accept("DESC"),
                ))
            }
            b"RETURN" => parse_returned(
                &mut words.counted(RETURN_MAX)?,
                self.returned.get_or_insert_default(),
            )?,
            b"HIGHLIGHT" => {
                self.highlight = Some(Markup {
                    fields: parse_fields(words)?,
                    style: parse_tags(words)?,
                })
            }
            b"SUMMARIZE" => {
                self.summary = Some(Markup {
                    fields: parse_fields(words)?,
                    style: parse_summary(words)?,
                })
            }
            b"FORMAT" if words.accept("STRING") => self.expands = false,
            b"FORMAT" if words.accept("EXPAND") => self.expands = true,
            b"FORMAT" => return Err(words.invalid("The format must be STRING or EXPAND")),
            b"MAX" if self.sort_by.is_some() => {
                return Err(error_texts::search_argument(
                    "SORTBY MAX is not supported by FT.SEARCH",
                ));
            }
            b"ADDSCORES" => return Err(words.unsupported("FT.SEARCH")),
            _ => return Err(words.unknown()),
        }
        Ok(())
    }

    fn validate(&self, schema: &Schema, is_resp3: bool) -> Result<(), &'static str> {
        let has_markup = self.highlight.is_some() || self.summary.is_some();
        let conflicts = [
            (
                self.explain_scores && !self.with_scores,
                "EXPLAINSCORE must be accompanied with WITHSCORES",
            ),
            (
                self.expands && !is_resp3,
                "EXPAND format is only supported with RESP3",
            ),
            (
                self.expands && schema.key_type != KeyType::Json,
                "EXPAND format is only supported with JSON",
            ),
            (
                has_markup && schema.options.no_highlight,
                "Cannot use HIGHLIGHT or SUMMARIZE on an index with NOOFFSETS or NOHL",
            ),
        ];
        conflicts
            .iter()
            .find(|(applies, _)| *applies)
            .map_or(Ok(()), |(_, message)| Err(message))
    }
}

fn unprefixed(name: &[u8]) -> Vec<u8> {
    name.strip_prefix(b"@").unwrap_or(name).to_vec()
}

fn parse_returned(
    words: &mut Arguments<'_>,
    returned: &mut Vec<(Vec<u8>, Vec<u8>)>,
) -> Result<(), ErrorReply> {
    while !words.is_empty() {
        let path = words.value()?;
        let name = if words.accept("AS") {
            words.value()?
        } else {
            path
        };
        if returned.len() == RETURN_MAX {
            return Err(error_texts::search_limit(format_args!(
                "RETURN is limited to {RETURN_MAX} arguments"
            )));
        }
        if returned.iter().all(|(_, known)| known != name) {
            returned.push((path.to_vec(), name.to_vec()));
        }
    }
    Ok(())
}

fn parse_fields(words: &mut Arguments<'_>) -> Result<Vec<Vec<u8>>, ErrorReply> {
    match words.accept("FIELDS") {
        true => words.list(FIELDS_MAX),
        false => Ok(Vec::new()),
    }
}

fn parse_marker(words: &mut Arguments<'_>) -> Result<Vec<u8>, ErrorReply> {
    match words.value()? {
        marker if marker.len() <= MARKER_BYTES_MAX => Ok(marker.to_vec()),
        _ => Err(words.invalid(format_args!("The limit is {MARKER_BYTES_MAX} bytes"))),
    }
}

fn parse_tags(words: &mut Arguments<'_>) -> Result<[Vec<u8>; 2], ErrorReply> {
    match words.accept("TAGS") {
        true => Ok([parse_marker(words)?, parse_marker(words)?]),
        false => Ok([b"<b>".to_vec(), b"</b>".to_vec()]),
    }
}

fn parse_summary(words: &mut Arguments<'_>) -> Result<Summary, ErrorReply> {
    let mut summary = Summary::default();
    loop {
        if words.accept("FRAGS") {
            summary.fragments = words.integer(0..=u16::MAX.into())?;
        } else if words.accept("LEN") {
            summary.words = words.integer(0..=u16::MAX.into())?;
        } else if words.accept("SEPARATOR") {
            summary.separator = parse_marker(words)?;
        } else {
            return Ok(summary);
        }
    }
}
