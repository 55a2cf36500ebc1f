//! The values of `search-default-scorer` and of the SCORER option.

/// A scoring function. docs/reference/search-queries.md gives the formulas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scorer {
    /// Okapi BM25.
    #[default]
    Bm25Std,
    /// BM25STD divided by the highest score.
    Bm25StdNorm,
    /// The hyperbolic tangent of BM25STD.
    Bm25StdTanh,
    /// The older variant of BM25, which ignores the document's length.
    Bm25,
    /// TF-IDF divided by the document's highest term frequency.
    TfIdf,
    /// TF-IDF divided by the document's length.
    TfIdfDocNorm,
    /// The sum of the frequencies, or their maximum in a union.
    DisMax,
    /// The document's own score.
    DocScore,
    /// The inverse Hamming distance between the payloads.
    Hamming,
}

impl Scorer {
    /// The names, with their codes in the configuration.
    pub const NAMES: &[(&str, u8)] = &[
        ("BM25STD", Scorer::Bm25Std as u8),
        ("BM25STD.NORM", Scorer::Bm25StdNorm as u8),
        ("BM25STD.TANH", Scorer::Bm25StdTanh as u8),
        ("BM25", Scorer::Bm25 as u8),
        ("TFIDF", Scorer::TfIdf as u8),
        ("TFIDF.DOCNORM", Scorer::TfIdfDocNorm as u8),
        ("DISMAX", Scorer::DisMax as u8),
        ("DOCSCORE", Scorer::DocScore as u8),
        ("HAMMING", Scorer::Hamming as u8),
    ];

    /// The scorer for a code of [`Scorer::NAMES`].
    pub fn from_code(code: u8) -> Scorer {
        use Scorer::*;
        [
            Bm25Std,
            Bm25StdNorm,
            Bm25StdTanh,
            Bm25,
            TfIdf,
            TfIdfDocNorm,
            DisMax,
            DocScore,
            Hamming,
        ][usize::from(code)]
    }

    /// Finds a scorer by its name, in any case.
    pub fn parse(name: &[u8]) -> Option<Scorer> {
        let (_, code) = Scorer::NAMES
            .iter()
            .find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name))?;
        Some(Scorer::from_code(*code))
    }

    /// Whether it is BM25STD or derived from it.
    pub fn is_standard_bm25(self) -> bool {
        matches!(
            self,
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh
        )
    }
}
