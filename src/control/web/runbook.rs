//! `/runbook`: the manual's runbook. It is compiled in, so it matches this version and needs no network.

use slotwise_shard::observe::{LosslessInfo, Shown};

const PAGE: &str = include_str!("runbook.html");
const RUNBOOK: &str = include_str!("../../../docs/runbook.md");
const DEFAULT_MODE: &str = "Cluster in the default mode\n";
const LOSSLESS_MODE: &str = "Lossless cluster\n";
const GROUP: &str = "Standalone group\n";

/// The runbook's section for this server's kind of failover, followed by those that apply to every server.
pub(super) fn render(shown: &Shown) -> String {
    let info = LosslessInfo::parse(shown.cluster_info.as_deref().unwrap_or_default());
    let own = match (&shown.group, info.state()) {
        (Some(_), _) => GROUP,
        (None, "off") => DEFAULT_MODE,
        (None, _) => LOSSLESS_MODE,
    };
    let is_of_other = |section: &str| {
        let mut headings = [DEFAULT_MODE, LOSSLESS_MODE, GROUP].into_iter();
        headings.any(|it| it != own && section.starts_with(it))
    };
    let sections = RUNBOOK.split("\n## ").skip(1).filter(|it| !is_of_other(it));
    let (first, rest): (Vec<_>, Vec<_>) = sections.partition(|it| it.starts_with(own));
    let text = format!("## {}", [first, rest].concat().join("\n## "));
    PAGE.replace("@TEXT@", &text.replace('&', "&amp;").replace('<', "&lt;"))
}
