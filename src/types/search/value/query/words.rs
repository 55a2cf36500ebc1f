//! Parses words, phrases, patterns and lists of tags.

use super::parser::{Parsed, Parser};
use super::{
    Kind, Lookup, Node, PATTERN_BYTES_MAX, Proximity, TERMS_MAX, check_limit, text_fields,
};
use crate::index::text::FieldMask;
use crate::text::{Pattern, Tokenizer, unescape, word_end};
use crate::{Error, fold};

const FUZZY_DISTANCE_MAX: usize = 3;

fn affix(leading_star: bool, trailing_star: bool) -> Pattern {
    match (leading_star, trailing_star) {
        (false, false) => Pattern::Exact,
        (false, true) => Pattern::Prefix,
        (true, false) => Pattern::Suffix,
        (true, true) => Pattern::Infix,
    }
}

fn empty_not_indexed() -> Error {
    Error::syntax(
        "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
    )
}

impl Parser<'_> {
    /// Parses one term or phrase, or in dialect 1 a run of plain words.
    pub fn words(&mut self) -> Parsed {
        if !self.is_dialect_1() || !self.at_plain_word() {
            return self.term();
        }
        let mut words = Vec::from_iter(self.term()?);
        while self.at_plain_word() {
            self.count_clause()?;
            words.extend(self.term()?);
        }
        Ok(Node::group(Kind::And(Proximity::default()), words))
    }

    fn at_plain_word(&mut self) -> bool {
        let rest = self.peek();
        let length = word_end(rest, 0);
        length > 0 && rest.get(length) != Some(&b'*')
    }

    /// A minus sign before a digit is not a negation.
    pub fn negative_number(&mut self) -> Parsed {
        let text = [self.input.take(1), self.input.word_or_number()?].concat();
        let pattern = affix(false, self.input.accept_adjacent("*"));
        Ok(Some(self.word(pattern, &unescape(&text), true)))
    }

    fn term(&mut self) -> Parsed {
        if let Some(pattern) = self.wildcard_pattern()? {
            return Ok(Some(self.word(Pattern::Wildcard, &pattern, true)));
        }
        if self.input.rest().starts_with(b"%") {
            return self.fuzzy();
        }
        let leading_star = self.input.accept_adjacent("*");
        let (raw, quoted, literal) = match self.input.rest() {
            [b'$', ..] => (self.parameter()?, false, true),
            [b'"' | b'\'', ..] => (self.input.quoted()?, true, false),
            _ if leading_star => (self.input.word()?, false, false),
            _ => (self.input.word_or_number()?, false, false),
        };
        let trailing_star = self.input.accept_adjacent("*");
        let pattern = affix(leading_star, trailing_star);
        if pattern != Pattern::Exact {
            let text = if literal { raw.to_vec() } else { unescape(raw) };
            let mut alternatives = vec![self.word(pattern, &text, true)];
            if self.language().is_chinese() && !raw.is_ascii() {
                alternatives.extend(self.compound_affix(raw, leading_star, trailing_star)?);
            }
            return Ok(Node::group(Kind::Or, alternatives));
        }
        if raw.is_empty() {
            return self.empty_text();
        }
        let Some(phrase) = self.phrase(raw, quoted)? else {
            return Ok(None);
        };
        if !quoted && word_end(raw, 0) < raw.len() {
            // A document has a number or a parameter's value as one word if its separators are escaped.
            self.count_clause()?;
            let whole = self.word(Pattern::Exact, raw, true);
            return Ok(Node::group(Kind::Or, vec![whole, phrase]));
        }
        let is_quoted = quoted && !self.is_dialect_1();
        Ok(Some(Node {
            is_quoted,
            ..phrase
        }))
    }

    /// The phrase with open ends for a Chinese prefix, suffix or infix of several words. `None` for a single word.
    fn compound_affix(&mut self, text: &[u8], leading_star: bool, trailing_star: bool) -> Parsed {
        let Some(mut phrase) = self
            .phrase(text, true)?
            .filter(|it| !it.children.is_empty())
        else {
            return Ok(None);
        };
        let last = phrase.children.len() - 1;
        for (at, child) in phrase.children.iter_mut().enumerate() {
            if let Kind::Word { word, .. } = &mut child.kind {
                word.pattern = affix(leading_star && at == 0, trailing_star && at == last);
            }
        }
        Ok(Some(phrase))
    }

    /// Tokenizes like a document. Several words must be adjacent.
    fn phrase(&mut self, text: &[u8], verbatim: bool) -> Parsed {
        let schema = self.schema;
        let (mut tokenizer, mut words) = (
            Tokenizer::new(text, self.language(), &schema.synonyms),
            Vec::new(),
        );
        while let Some((word, _)) = tokenizer.next_word() {
            if self.options.no_stop_words || !self.stop_words.contains(word) {
                if !words.is_empty() {
                    self.count_clause()?;
                }
                words.push(self.word(Pattern::Exact, word, verbatim));
            }
        }
        Ok(Node::group(Kind::And(Proximity::PHRASE), words))
    }

    fn empty_text(&mut self) -> Parsed {
        if self.is_dialect_1() {
            return Err(self.input.syntax_error());
        }
        if self.scope.is_some_and(|scope| {
            scope != 0
                && scope & text_fields(self.schema, |_, field| field.options.index_empty) == 0
        }) {
            return Err(empty_not_indexed());
        }
        Ok(Some(self.word(Pattern::Exact, b"", true)))
    }

    fn fuzzy(&mut self) -> Parsed {
        let distance = (0..FUZZY_DISTANCE_MAX)
            .take_while(|_| self.input.accept("%"))
            .count();
        let text = match self.input.peek() {
            [b'$', ..] => self.parameter()?.to_vec(),
            [b'"' | b'\'', ..] if !self.is_dialect_1() => unescape(self.input.quoted()?),
            _ => unescape(self.input.word()?),
        };
        (0..distance).try_for_each(|_| self.input.expect("%"))?;
        check_limit(text.len(), PATTERN_BYTES_MAX, "bytes in a fuzzy term")?;
        Ok(Some(self.word(Pattern::Fuzzy(distance), &text, true)))
    }

    /// Parses `w'pattern'`, if it comes next.
    fn wildcard_pattern(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.is_dialect_1() || !self.input.peek().starts_with(b"w'") {
            return Ok(None);
        }
        self.input.take(1);
        let pattern = if self.input.rest().starts_with(b"'$") {
            self.input.take(1);
            let value = self.parameter()?;
            self.input.expect("'")?;
            value
        } else {
            self.input.quoted()?
        };
        check_limit(
            pattern.len(),
            PATTERN_BYTES_MAX,
            "bytes in a wildcard pattern",
        )?;
        Ok(Some(pattern.to_vec()))
    }

    fn word(&self, pattern: Pattern, text: &[u8], verbatim: bool) -> Node {
        let fields = self.scope.unwrap_or(FieldMask::MAX) & self.allowed_fields;
        let word = Box::new(Lookup {
            tag_field: None,
            fields,
            pattern,
            text: fold(text),
        });
        Node::leaf(Kind::Word {
            word,
            verbatim,
            lookups: 0..0,
        })
    }

    /// Parses a list of tags after its opening brace.
    pub fn tags(&mut self, field: usize, case_sensitive: bool) -> Result<Node, Error> {
        let first = self.lookups.len();
        loop {
            let is_parameter = self.input.peek().starts_with(b"$");
            let (pattern, text) = self.tag()?;
            if text.is_empty()
                && !is_parameter
                && pattern == Pattern::Exact
                && !self.schema.fields[field].options.index_empty
            {
                return Err(empty_not_indexed());
            }
            let text = if case_sensitive { text } else { fold(&text) };
            self.add_lookup(Lookup {
                tag_field: Some(field),
                fields: FieldMask::MAX,
                pattern,
                text,
            })?;
            if !self.input.accept("|") {
                self.input.expect("}")?;
                return Ok(Node::leaf(Kind::Tags {
                    field,
                    lookups: first..self.lookups.len(),
                }));
            }
        }
    }

    fn tag(&mut self) -> Result<(Pattern, Vec<u8>), Error> {
        if let Some(pattern) = self.wildcard_pattern()? {
            return Ok((Pattern::Wildcard, pattern));
        }
        let leading_star = self.input.accept("*");
        let text = match self.input.rest() {
            [b'"' | b'\'', ..] => unescape(self.input.quoted()?),
            _ => self.unquoted_tag()?,
        };
        Ok((affix(leading_star, self.input.accept_adjacent("*")), text))
    }

    /// Parses words and parameters with the spaces between them. After the first, an undefined `$name` is literal.
    fn unquoted_tag(&mut self) -> Result<Vec<u8>, Error> {
        let mut text = Vec::new();
        loop {
            let rest = self.input.rest();
            if rest.starts_with(b"$")
                && (text.is_empty() || self.has_parameter(&rest[1..word_end(rest, 1)]))
            {
                text.extend_from_slice(self.parameter()?);
            } else {
                match self.input.until(b"|{}* ") {
                    [] => return Err(self.input.syntax_error()),
                    raw => text.extend(unescape(raw)),
                }
            }
            let rest = self.input.rest();
            let next = rest.trim_ascii_start();
            if next.len() == rest.len() || next.first().is_none_or(|byte| b"|{}*".contains(byte)) {
                return Ok(text);
            }
            text.extend_from_slice(self.input.take(rest.len() - next.len()));
        }
    }

    /// Adds a lookup, unless it is an affix that is too short to match anything.
    pub fn add_lookup(&mut self, lookup: Lookup) -> Result<(), Error> {
        let is_affix = matches!(
            lookup.pattern,
            Pattern::Prefix | Pattern::Suffix | Pattern::Infix
        );
        if !is_affix || lookup.text.len() >= self.options.min_prefix {
            self.lookups.push(lookup);
        }
        check_limit(self.lookups.len(), TERMS_MAX, "terms")
    }
}
