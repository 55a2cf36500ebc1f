//! The counters of an index, for FT.INFO and metrics.

use slotwise_foundation::base::wire::wire_struct;

/// The counters of one shard's index, or their sums.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexInfo {
    /// The indexed documents.
    pub documents: u64,
    /// The document IDs that have been allocated.
    pub id_limit: u64,
    /// The distinct terms. A sum counts a term once for each shard that has it.
    pub terms: u64,
    /// The postings, numbers and vectors.
    pub records: u64,
    /// The stored tokens.
    pub positions: u64,
    /// The size of the full-text index.
    pub text_bytes: u64,
    /// The size of the TAG indexes.
    pub tag_bytes: u64,
    /// The size of the NUMERIC and GEO indexes.
    pub numeric_bytes: u64,
    /// The size of the GEOSHAPE indexes.
    pub shape_bytes: u64,
    /// The size of the VECTOR indexes.
    pub vector_bytes: u64,
    /// The size of the SORTABLE strings.
    pub sortable_bytes: u64,
    /// The size of the other data about documents.
    pub document_bytes: u64,
    /// The size of the table of keys.
    pub key_table_bytes: u64,
}

wire_struct!(IndexInfo {
    documents,
    id_limit,
    terms,
    records,
    positions,
    text_bytes,
    tag_bytes,
    numeric_bytes,
    shape_bytes,
    vector_bytes,
    sortable_bytes,
    document_bytes,
    key_table_bytes
});

impl IndexInfo {
    /// Adds another shard's counters.
    pub fn add(&mut self, other: &IndexInfo) {
        self.documents += other.documents;
        self.id_limit += other.id_limit;
        self.terms += other.terms;
        self.records += other.records;
        self.positions += other.positions;
        self.text_bytes += other.text_bytes;
        self.tag_bytes += other.tag_bytes;
        self.numeric_bytes += other.numeric_bytes;
        self.shape_bytes += other.shape_bytes;
        self.vector_bytes += other.vector_bytes;
        self.sortable_bytes += other.sortable_bytes;
        self.document_bytes += other.document_bytes;
        self.key_table_bytes += other.key_table_bytes;
    }

    /// The sum of all sizes.
    pub fn total_bytes(&self) -> u64 {
        self.text_bytes
            + self.tag_bytes
            + self.numeric_bytes
            + self.shape_bytes
            + self.vector_bytes
            + self.sortable_bytes
            + self.document_bytes
            + self.key_table_bytes
    }
}
