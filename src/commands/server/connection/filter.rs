//! The filters of CLIENT LIST and CLIENT KILL: those of Redis, and those that Valkey 9 adds. A client must pass all of them.

use super::client::kind_named;
use super::line::{ConnectionFacts, flags};
use slotwise_dispatch::client::{Client, Context};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::message::{ClientFilter, ClientProperty};

/// The flags of Valkey. No client has some of them here.
const FLAGS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

/// The command whose filters are read. The two differ in the default of SKIPME and in how they read IDs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// CLIENT LIST.
    List,
    /// CLIENT KILL.
    Kill,
}

pub(super) fn parse(
    context: &Context<'_>,
    args: &Args<'_>,
    purpose: Purpose,
) -> Result<ClientFilter, ErrorReply> {
    let mut filter = ClientFilter {
        not: (purpose == Purpose::Kill).then_some(context.client.id),
        ..ClientFilter::default()
    };
    let mut rest = args.iter_from(2).peekable();
    let mut excluded_ids = Vec::new();
    while let Some(option) = rest.next() {
        let (option, value) = (
            option.to_ascii_uppercase(),
            rest.next().ok_or(ErrorReply::SYNTAX)?,
        );
        let time_ago = |name| {
            let seconds = parse_i64(value).ok_or_else(|| {
                ErrorReply::client_filter(name, "is not an integer or out of range")
            })?;
            match seconds > 0 {
                true => Ok(context
                    .core
                    .steady_ms
                    .saturating_sub(seconds.saturating_mul(1000))),
                false => Err(ErrorReply::client_filter(name, "should be greater than 0")),
            }
        };
        match &option[..] {
            b"ID" | b"NOT-ID" => {
                let ids = if option == b"ID" {
                    &mut filter.ids
                } else {
                    &mut excluded_ids
                };
                ids.push(parse_id(value, purpose)?);
                while let Some(id) = rest.next_if(|word| parse_i64(word).is_some()) {
                    ids.push(parse_id(id, purpose)?);
                }
                if purpose == Purpose::List && rest.len() == 1 {
                    return Err(ErrorReply::INVALID_CLIENT_ID);
                }
            }
            b"SKIPME" if value.eq_ignore_ascii_case(b"YES") => filter.not = Some(context.client.id),
            b"SKIPME" if value.eq_ignore_ascii_case(b"NO") => filter.not = None,
            b"MAXAGE" => filter.until_ms = Some(time_ago("maxage")?),
            b"IDLE" => {
                // Like the field `idle` of CLIENT LIST, this compares whole seconds of the clock.
                let end_of_second = time_ago("idle")? / 1000 * 1000 + 999;
                require(&mut filter, ClientProperty::IdleSince(end_of_second), true);
            }
            option => {
                let negated = option.strip_prefix(b"NOT-");
                let property = parse_property(context, negated.unwrap_or(option), value)?;
                require(&mut filter, property, negated.is_none());
            }
        }
    }
    excluded_ids.sort_unstable();
    require(&mut filter, ClientProperty::IdAmong(excluded_ids), false);
    Ok(filter)
}

fn parse_id(word: &[u8], purpose: Purpose) -> Result<u64, ErrorReply> {
    match (purpose, parse_i64(word)) {
        (Purpose::List, Some(id)) | (Purpose::Kill, Some(id @ 1..)) => Ok(id as u64),
        (Purpose::List, None) => Err(ErrorReply::INVALID_CLIENT_ID),
        (Purpose::Kill, _) => Err(ErrorReply::CLIENT_ID_NOT_POSITIVE),
    }
}

/// A repeated option replaces the earlier one.
fn require(filter: &mut ClientFilter, property: ClientProperty, is_wanted: bool) {
    let kind = std::mem::discriminant(&property);
    filter
        .properties
        .retain(|it| (std::mem::discriminant(&it.0), it.1) != (kind, is_wanted));
    filter.properties.push((property, is_wanted));
}

fn parse_property(
    context: &Context<'_>,
    option: &[u8],
    value: &[u8],
) -> Result<ClientProperty, ErrorReply> {
    let letters = |name, known: &[u8]| match value.iter().all(|it| known.contains(it)) {
        true => Ok(known
            .iter()
            .copied()
            .filter(|it| value.contains(it))
            .collect()),
        false => Err(ErrorReply::unknown_client_letters(name, value)),
    };
    Ok(match option {
        b"TYPE" => ClientProperty::Kind(kind_named(value)?),
        b"ADDR" => ClientProperty::Peer(value.to_vec()),
        b"LADDR" => ClientProperty::Local(value.to_vec()),
        b"IP" => ClientProperty::Ip(value.to_vec()),
        b"USER" if context.core.users.get(value).is_none() => {
            return Err(ErrorReply::no_such_user(value));
        }
        b"USER" => ClientProperty::User(value.to_vec()),
        b"NAME" => ClientProperty::Name(value.to_vec()),
        b"LIB-NAME" => ClientProperty::LibraryName(value.to_vec()),
        b"LIB-VER" => ClientProperty::LibraryVersion(value.to_vec()),
        b"FLAGS" => ClientProperty::Flags(letters("flags", FLAGS)?),
        b"CAPA" => ClientProperty::Capabilities(letters("capa", b"r")?),
        b"DB" => {
            let last = context.core.config.databases as i64 - 1;
            match parse_i64(value) {
                Some(db) if (0..=last).contains(&db) => ClientProperty::Db(db as u32),
                Some(_) => {
                    return Err(ErrorReply::client_filter(
                        "DB",
                        &format!("number should be between 0 and {last}"),
                    ));
                }
                None => {
                    return Err(ErrorReply::client_filter(
                        "DB",
                        "is not an integer or out of range",
                    ));
                }
            }
        }
        _ => return Err(ErrorReply::SYNTAX),
    })
}

/// Whether a client passes all parts of the filter.
pub fn is_selected(client: &Client, facts: &ConnectionFacts, filter: &ClientFilter) -> bool {
    let is_old_enough = |until_ms| client.created_ms <= until_ms;
    let passes =
        |(property, is_wanted): &(_, bool)| has_property(client, facts, property) == *is_wanted;
    (filter.ids.is_empty() || filter.ids.contains(&client.id))
        && filter.not != Some(client.id)
        && filter.until_ms.is_none_or(is_old_enough)
        && filter.properties.iter().all(passes)
}

fn has_property(client: &Client, facts: &ConnectionFacts, property: &ClientProperty) -> bool {
    match property {
        ClientProperty::IdAmong(ids) => ids.binary_search(&client.id).is_ok(),
        ClientProperty::Kind(kind) => client.kind() == *kind,
        ClientProperty::Peer(address) => client.peer.as_bytes() == address,
        ClientProperty::Local(address) => client.local.as_bytes() == address,
        ClientProperty::Ip(ip) => client
            .peer
            .rsplit_once(':')
            .is_some_and(|(host, _)| host.trim_matches(['[', ']']).as_bytes() == ip),
        // As in Redis, the link to the primary belongs to no user.
        ClientProperty::User(name) => !client.primary && client.user.name() == &name[..],
        ClientProperty::Name(name) => is_set_to(&client.name, name),
        ClientProperty::LibraryName(name) => is_set_to(&client.lib_name, name),
        ClientProperty::LibraryVersion(version) => is_set_to(&client.lib_version, version),
        ClientProperty::Db(db) => client.db == *db,
        ClientProperty::Flags(letters) => {
            let flags = flags(client, facts);
            letters.iter().all(|it| flags.contains(it))
        }
        ClientProperty::Capabilities(letters) => letters.is_empty() || client.redirects,
        ClientProperty::IdleSince(time_ms) => client.active_ms <= *time_ms,
    }
}

/// Whether a client's attribute has the wanted value. An empty attribute is not set, so an empty filter must not select the client.
fn is_set_to(attribute: &[u8], wanted: &[u8]) -> bool {
    !attribute.is_empty() && attribute == wanted
}
