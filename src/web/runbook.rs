//! `/runbook`: the manual's runbook. It is compiled in, so it matches this version and needs no network.

const PAGE: &str = include_str!("runbook.html");
const RUNBOOK: &str = include_str!("../../docs/runbook.md");
const DEFAULT_MODE: &str = "Cluster in the default mode\n";
const LOSSLESS_MODE: &str = "Lossless cluster\n";

/// The runbook's section for the cluster's failover mode, followed by those that apply to every server.
pub(super) fn render(is_lossless: bool) -> String {
    let (own, other) = match is_lossless {
        true => (LOSSLESS_MODE, DEFAULT_MODE),
        false => (DEFAULT_MODE, LOSSLESS_MODE),
    };
    let sections = RUNBOOK
        .split("\n## ")
        .skip(1)
        .filter(|it| !it.starts_with(other));
    let (first, rest): (Vec<_>, Vec<_>) = sections.partition(|it| it.starts_with(own));
    let text = format!("## {}", [first, rest].concat().join("\n## "));
    PAGE.replace("@TEXT@", &text.replace('&', "&amp;").replace('<', "&lt;"))
}
