//! INFO tiering.

use super::info::Facts;
use super::lines::Lines;
use slotwise_store::tier::{Stat, Tier};

pub(super) fn write(lines: &mut Lines, facts: &Facts<'_>) {
    let tiers = &facts.server.persistence.tiers;
    let (stats, disk) = (&tiers.stats, tiers.disk.get());
    lines.put(
        "tier_compressed_enabled",
        u8::from(facts.config.value_compression),
    );
    lines.put("tier_disk_enabled", u8::from(disk.is_some()));
    let has_compressed =
        facts.config.value_compression || stats.sum(Tier::Compressed, Stat::Values) > 0;
    if !has_compressed && disk.is_none() {
        return;
    }
    let loads = stats.sum(Tier::Compressed, Stat::Loads) + stats.sum(Tier::Disk, Stat::Loads);
    // A value may be loaded for a request that never runs.
    let accesses = stats.accesses().max(loads);
    let share = |count: u64| format!("{:.4}", count as f64 / accesses.max(1) as f64);
    lines.put("tier_accesses", accesses);
    lines.put("tier_memory_hit_rate", share(accesses - loads));
    for (tier, stem, is_used) in [
        (Tier::Compressed, "tier_compressed", has_compressed),
        (Tier::Disk, "tier_disk", disk.is_some()),
    ] {
        if !is_used {
            continue;
        }
        for (name, stat) in [
            ("_values", Stat::Values),
            ("_value_bytes", Stat::ValueBytes),
            ("_stored_bytes", Stat::StoredBytes),
            ("_cached_bytes", Stat::CachedBytes),
            ("_loads", Stat::Loads),
        ] {
            lines.put_joined(stem, name, stats.sum(tier, stat));
        }
        let (loads, micros) = (
            stats.sum(tier, Stat::Loads),
            stats.sum(tier, Stat::LoadNanos) as f64 / 1000.0,
        );
        lines.put_joined(stem, "_hit_rate", share(loads));
        lines.put_joined(stem, "_load_usec", micros as u64);
        lines.put_joined(
            stem,
            "_usec_per_load",
            format_args!("{:.2}", micros / loads.max(1) as f64),
        );
        if tier == Tier::Compressed {
            lines.put("tier_compressed_dictionaries", tiers.dictionaries());
        }
    }
    let Some(disk) = disk else {
        return;
    };
    lines.put(
        "tier_memory_data_bytes",
        tiers
            .used_memory
            .get()
            .map_or(0, |used| used())
            .saturating_sub(tiers.cached_bytes()),
    );
    lines.put("tier_disk_capacity_bytes", disk.capacity());
    lines.put("tier_disk_used_bytes", disk.used_bytes());
    lines.put("tier_disk_direct_io", u8::from(disk.is_direct()));
    lines.put("tier_disk_full", u8::from(disk.is_full()));
    lines.put(
        "tier_disk_write_status",
        if disk.is_failing() { "err" } else { "ok" },
    );
    for (name, stat) in [
        ("tier_disk_blocking_loads", Stat::BlockingLoads),
        ("tier_disk_read_errors", Stat::ReadErrors),
        ("tier_disk_write_errors", Stat::WriteErrors),
        ("tier_disk_written_bytes", Stat::WrittenBytes),
        ("tier_disk_compacted_bytes", Stat::CompactedBytes),
    ] {
        lines.put(name, stats.sum(Tier::Disk, stat));
    }
}
