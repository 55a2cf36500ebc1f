//! `slotwise --print-directives`: the directive table as tab-separated values. `tools/reference.py` makes the manual's reference from it.

use super::directive::{Change, Role, all};
use super::table::FILE_ONLY;
use super::value::Kind;

/// A header line, and one line for each directive.
pub fn listing() -> String {
    let mut lines = vec!["name\talias\tdefault\tvalues\tchange\tsupport\treason".to_owned()];
    for one in all() {
        let values = match one.kind {
            Kind::Choice(names) => names.iter().map(|it| it.0).collect::<Vec<_>>().join(", "),
            _ => String::new(),
        };
        let change = match one.change {
            Change::AtStart | Change::Settled => "startup",
            Change::AtRunTime => "run time",
            Change::Protected => "protected",
        };
        let (support, reason) = match one.role {
            Role::Honoured => ("supported", ""),
            Role::Accepted(reason) => ("ignored", reason),
            Role::Refused { feature, .. } => ("refused", feature),
        };
        let alias = one.alias.unwrap_or_default();
        lines.push(
            [
                one.name,
                alias,
                one.default,
                &values,
                change,
                support,
                reason,
            ]
            .join("\t"),
        );
    }
    for one in FILE_ONLY {
        let (support, reason) = one.lacks.map_or(("supported", ""), |it| ("refused", it));
        lines.push([one.name, "", "", "", "startup", support, reason].join("\t"));
    }
    lines.join("\n")
}
