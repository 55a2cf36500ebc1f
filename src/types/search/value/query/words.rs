//! Parses words, phrases, patterns and lists of tags.

use super::parser::{Parsed, Parser};
use super::{
    Kind, Lookup, Node, PATTERN_BYTES_MAX, Proximity, TERMS_MAX, check_limit, text_fields,
};
use crate::index::text::FieldMask;
use crate::text::{LiteralPhrase, Pattern, Tokenizer, unescape, word_end};
use crate::{Error, fold, fold_word};

const FUZZY_DISTANCE_MAX: usize = 3;

/// How a term is written in the query.
#[derive(Clone, Copy)]
enum Form {
    Plain,
    Quoted,
    Parameter,
}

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
        let mut words = vec![self.term()?];
        while self.at_plain_word() {
            self.count_clause()?;
            words.push(self.term()?);
        }
        Ok(self.intersect(words))
    }

    fn at_plain_word(&mut self) -> bool {
        let rest = self.peek();
        let length = word_end(rest, 0);
        length > 0 && rest.get(length) != Some(&b'*')
    }

    /// A minus sign before a digit is not a negation.
    pub fn negative_number(&mut self) -> Parsed {
        self.text_clauses += 1;
        let text = [self.input.take(1), self.input.word_or_number()?].concat();
        let pattern = affix(false, self.input.accept_adjacent("*"));
        Ok(self.word(pattern, &unescape(&text), true))
    }

    fn term(&mut self) -> Parsed {
        self.text_clauses += 1;
        if let Some(pattern) = self.wildcard_pattern()? {
            return Ok(self.word(Pattern::Wildcard, &pattern, true));
        }
        if self.input.rest().starts_with(b"%") {
            return self.fuzzy();
        }
        let leading_star = self.input.accept_adjacent("*");
        let (raw, form) = match self.input.rest() {
            [b'$', ..] => (self.parameter()?, Form::Parameter),
            [b'"' | b'\'', ..] => (self.input.quoted()?, Form::Quoted),
            _ if leading_star => (self.input.word()?, Form::Plain),
            _ => (self.input.word_or_number()?, Form::Plain),
        };
        let trailing_star = self.input.accept_adjacent("*");
        let pattern = affix(leading_star, trailing_star);
        if pattern != Pattern::Exact {
            let text = match form {
                Form::Parameter => raw.to_vec(),
                Form::Plain | Form::Quoted => unescape(raw),
            };
            let mut alternatives = vec![self.word(pattern, &text, true)];
            if self.language().is_chinese() && !raw.is_ascii() {
                alternatives.extend(self.compound_affix(raw, leading_star, trailing_star)?);
            }
            return Ok(Node::group(Kind::Or, alternatives));
        }
        match form {
            _ if raw.is_empty() => self.empty_text(),
            Form::Plain => self.plain_word(raw),
            Form::Parameter => self.parameter_word(raw),
            Form::Quoted => Ok(Node {
                is_quoted: !self.is_dialect_1(),
                ..self.phrase(raw, true)?
            }),
        }
    }

    /// A word or number without quotation marks. In Chinese it may be several words, whose stop words are ignored.
    fn plain_word(&mut self, text: &[u8]) -> Parsed {
        let mut phrase = self.phrase(text, false)?;
        if !phrase.requires_word() {
            phrase.is_filler = !self.options.no_stop_words;
            return Ok(phrase);
        }
        phrase.literal = None;
        if word_end(text, 0) == text.len() {
            return Ok(phrase);
        }
        // A document has a number as one word if its separators are escaped.
        self.count_clause()?;
        let whole = self.word(Pattern::Exact, text, true);
        Ok(Node::group(Kind::Or, vec![whole, phrase]))
    }

    /// The value of a parameter is one word, whatever separators it has. Only Chinese without separators is split into words.
    fn parameter_word(&mut self, value: &[u8]) -> Parsed {
        if self.has_no_separators(value) {
            return self.phrase(value, false);
        }
        let mut alternatives = Vec::new();
        // No word has a control character, but the derived terms of the index begin with one.
        if !value.iter().any(u8::is_ascii_control) {
            alternatives.push(self.word(Pattern::Exact, &unescape(value), true));
        }
        // An exclusion must also hold for a document that has the value without escapes, and so as several words.
        if self.is_negated {
            self.count_clause()?;
            alternatives.push(self.phrase(value, false)?);
        }
        Ok(Node::group(Kind::Or, alternatives))
    }

    fn has_no_separators(&self, text: &[u8]) -> bool {
        let mut tokenizer = Tokenizer::new(text, self.language(), self.schema);
        let mut end = 0;
        while let Some((_, place)) = tokenizer.next_word()
            && place.start == end
        {
            end = place.end;
        }
        end == text.len()
    }

    /// The phrase with open ends for a Chinese prefix, suffix or infix of several words. `None` for a single word.
    fn compound_affix(
        &mut self,
        text: &[u8],
        leading_star: bool,
        trailing_star: bool,
    ) -> Result<Option<Node>, Error> {
        let mut phrase = self.phrase(text, true)?;
        let Some(last) = phrase.children.len().checked_sub(1) else {
            return Ok(None);
        };
        for (at, child) in phrase.children.iter_mut().enumerate() {
            if let Kind::Word { word, .. } = &mut child.kind {
                word.pattern = affix(leading_star && at == 0, trailing_star && at == last);
            }
        }
        if let Some(literal) = &mut phrase.literal {
            literal.open_ends(leading_star, trailing_star);
        }
        Ok(Some(phrase))
    }

    /// Tokenizes like a document. Several words must be adjacent, and text without words matches nothing.
    fn phrase(&mut self, text: &[u8], verbatim: bool) -> Parsed {
        let schema = self.schema;
        let mut tokenizer = Tokenizer::new(text, self.language(), schema);
        let mut words = Vec::new();
        let mut has_stop_words = false;
        // With NOSTOPWORDS a stop word is a term that no document has, so its negation would exclude nothing.
        let separates_stop_words = !self.options.no_stop_words || self.is_negated;
        while let Some((word, _)) = tokenizer.next_word() {
            if separates_stop_words && self.stop_words.contains(word) {
                has_stop_words = true;
                continue;
            }
            if !words.is_empty() {
                self.count_clause()?;
            }
            words.push(self.word(Pattern::Exact, word, verbatim));
        }
        if has_stop_words && words.is_empty() {
            return Ok(self.only_stop_words(text));
        }
        let mut phrase = Node::group(Kind::And(Proximity::PHRASE), words);
        phrase.literal = has_stop_words.then(|| self.literal_phrase(text));
        Ok(phrase)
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
        Ok(self.word(Pattern::Exact, b"", true))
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
        Ok(self.word(Pattern::Fuzzy(distance), &text, true))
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

    /// The TEXT fields in which a word is searched.
    fn searched_fields(&self) -> FieldMask {
        match self.scope {
            // INFIELDS must not cancel an exclusion such as `-@blocked:ann`.
            Some(fields) if self.is_negated => fields,
            scope => scope.unwrap_or(FieldMask::MAX) & self.allowed_fields,
        }
    }

    pub fn literal_phrase(&self, text: &[u8]) -> Box<LiteralPhrase> {
        let fields = self.searched_fields();
        Box::new(LiteralPhrase::new(
            text,
            fields,
            self.language(),
            self.schema,
        ))
    }

    fn word(&self, pattern: Pattern, text: &[u8], verbatim: bool) -> Node {
        let word = Box::new(Lookup {
            tag_field: None,
            fields: self.searched_fields(),
            pattern,
            text: fold_word(text, self.schema),
            is_negated: self.is_negated,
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
                is_negated: self.is_negated,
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

    /// Adds a lookup, unless it is an affix that is too short to find documents. Such an affix still excludes them.
    pub fn add_lookup(&mut self, lookup: Lookup) -> Result<(), Error> {
        let is_affix = matches!(
            lookup.pattern,
            Pattern::Prefix | Pattern::Suffix | Pattern::Infix
        );
        if !is_affix || lookup.is_negated || lookup.text.len() >= self.options.min_prefix {
            self.lookups.push(lookup);
        }
        check_limit(self.lookups.len(), TERMS_MAX, "terms")
    }
}
