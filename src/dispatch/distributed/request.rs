//! A query in the form in which other nodes get it. They keep no state: each request has all that leads to one phase.

use std::sync::Arc;

use super::links::Network;
use super::links::{decoded, node_request};
use slotwise_cluster::NodeId;
use slotwise_foundation::base::wire::{encode, wire_struct};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_search::catalog::{Catalog, Definition};
use slotwise_search::stamps::{Kind, Name, Stamps};

/// Asks another node to run one phase of a query.
pub struct Request {
    /// The client's request.
    pub words: Vec<Vec<u8>>,
    /// The client uses RESP3.
    pub is_resp3: bool,
    /// The coordinator's configuration.
    pub settings: Settings,
    /// The index of a search query.
    pub index: Option<IndexIdentity>,
    /// For each earlier phase, the encoded [summary](crate::query::Part::summary) of its outputs.
    pub history: Vec<Option<Vec<u8>>>,
}

wire_struct!(Request { words, is_resp3, settings, index, history } if |it| !it.words.is_empty());

/// A client's request under the declared name of its command.
pub fn words_of(command: &str, args: &Args<'_>) -> Vec<Vec<u8>> {
    std::iter::once(command.as_bytes())
        .chain(args.iter_from(1))
        .map(<[u8]>::to_vec)
        .collect()
}

/// The index for which the coordinator has resolved any alias, and checked the user's permissions.
#[derive(Clone, PartialEq, Eq)]
pub struct IndexIdentity {
    name: Box<[u8]>,
    created: i64,
    fields: usize,
    prefixes: Vec<Vec<u8>>,
}

wire_struct!(IndexIdentity {
    name,
    created,
    fields,
    prefixes
});

impl IndexIdentity {
    /// The identity of an index in this catalog.
    pub fn of(catalog: &Catalog, definition: &Definition) -> IndexIdentity {
        let (schema, name) = (
            &definition.schema,
            (Kind::Index, definition.schema.name[..].into()),
        );
        IndexIdentity {
            created: catalog.stamp(&name).created,
            name: name.1,
            fields: schema.fields.len(),
            prefixes: schema.prefixes.clone(),
        }
    }

    /// For a worker: whether this node has dropped or replaced that index.
    pub(super) fn is_dropped(&self, network: &Network) -> bool {
        let names = vec![(Kind::Index, self.name.clone())];
        stamps_of(network, network.map.my_id(), names).is_ok_and(|stamps| {
            stamps
                .values()
                .any(|it| !it.is_live || it.created != self.created)
        })
    }

    /// That index on this node. It may have gained fields.
    pub fn find(&self, catalog: &Catalog) -> Result<Arc<Definition>, ErrorReply> {
        let is_same = |definition: &&Arc<Definition>| {
            let own = IndexIdentity::of(catalog, definition);
            own.created == self.created
                && own.fields >= self.fields
                && own.prefixes == self.prefixes
        };
        catalog
            .indexes
            .get(&self.name)
            .filter(is_same)
            .cloned()
            .ok_or(ErrorReply::INDEX_DIFFERS)
    }
}

macro_rules! settings {
    ($($field:ident: $type:ty,)+) => {
        /// The coordinator's values of the directives that determine what a query means.
        #[derive(PartialEq, Eq)]
        pub struct Settings {
            $($field: $type,)+
        }

        wire_struct!(Settings { $($field),+ } if |it| (1..=4).contains(&it.search_default_dialect));

        impl Settings {
            /// The values in this configuration.
            pub fn of(config: &Config) -> Settings {
                // Far above any real limit, and within the range of the encoding.
                Settings { $($field: config.$field.min(<$type>::try_from(u32::MAX).unwrap_or(<$type>::MAX)),)+ }
            }

            /// This configuration with these values.
            pub fn applied_to(&self, config: &Arc<Config>) -> Arc<Config> {
                let mut config = config.clone();
                if *self != Settings::of(&config) {
                    let changed = Arc::make_mut(&mut config);
                    $(changed.$field = self.$field;)+
                }
                config
            }
        }
    };
}

settings! {
    search_default_dialect: u8,
    search_timeout_ms: u64,
    search_max_search_results: usize,
    search_max_aggregate_results: usize,
    search_min_prefix: usize,
    search_max_prefix_expansions: usize,
    search_min_stem_len: usize,
    search_tanh_factor: u32,
}

/// For a worker: asks a node for the versions of these entries of its catalog.
pub fn stamps_of(network: &Network, node: NodeId, names: Vec<Name>) -> Result<Stamps, ErrorReply> {
    decoded(&network.call(node, node_request("STAMPS", &encode(&names)))?)
}
