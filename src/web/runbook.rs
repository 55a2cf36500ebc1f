//! `/runbook`: the manual's sections on failed cluster nodes. It is compiled in, so it matches this version and needs no network.

const PAGE: &str = include_str!("runbook.html");
const LOSSLESS: &str = include_str!("../../docs/failover.md");
const CLUSTER: &str = include_str!("../../docs/cluster.md");

/// The runbook for the cluster's failover mode.
pub(super) fn render(is_lossless: bool) -> String {
    let (file, text) = match is_lossless {
        true => (
            "docs/failover.md",
            section(LOSSLESS, "\n## Runbook\n").to_owned(),
        ),
        false => {
            let sections = [
                "\n## Automatic failover\n",
                "\n## Add a node\n",
                "\n## Remove a node\n",
            ];
            (
                "docs/cluster.md",
                sections.map(|it| section(CLUSTER, it)).join("\n"),
            )
        }
    };
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    PAGE.replace("@FILE@", file).replace("@TEXT@", &text)
}

/// The section under a second-level heading, or the whole page if it has no such heading.
fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let Some(start) = page.find(heading) else {
        return page;
    };
    let rest = &page[start + 1..];
    rest.split_once("\n## ")
        .map_or(rest, |(section, _)| section)
}
