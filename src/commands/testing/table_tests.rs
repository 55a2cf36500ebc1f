//! Properties of all declarations, as the command table has them.

use slotwise_dispatch::prefetch::Reads;
use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::commands;

#[test]
fn every_name_finds_its_command_in_any_case_and_ids_are_places() {
    let table = commands();
    for (id, command) in table.all().iter().enumerate() {
        assert_eq!(usize::from(command.id), id);
        assert_eq!(table.by_id(command.id).name, command.name);
    }
    for command in table.top() {
        let found = table.find(command.name.as_bytes()).unwrap();
        assert_eq!(found.id, command.id);
        assert_eq!(
            table.find(command.spec.name.as_bytes()).unwrap().id,
            command.id
        );
    }
    assert!(table.find(b"nosuchcommand").is_none() && table.find(b"").is_none());
}

#[test]
fn commands_that_serialize_a_whole_value_are_not_quick() {
    let is_quick = |name: &str| commands().find(name.as_bytes()).unwrap().quick;
    assert!(["GET", "SET", "EXPIRE", "HGET"].map(is_quick) == [true; 4]);
    assert!(["DUMP", "RESTORE", "RESTORE-ASKING"].map(is_quick) == [false; 3]);
}

#[test]
fn every_stream_write_has_its_undo_cost_checked() {
    let specs = commands().all().iter().map(|command| command.spec);
    for spec in specs.filter(|spec| spec.acl.has(slotwise_shard::acl::Category::STREAM)) {
        let has = |flag| spec.flags.has(flag);
        assert_eq!(has(Flags::WRITE), has(Flags::COSTLY_UNDO), "{}", spec.name);
    }
}

#[test]
fn names_are_unique_and_declarations_make_sense() {
    let mut names = std::collections::HashSet::new();
    for command in commands().all() {
        assert!(names.insert(&command.name), "{} twice", command.name);
        let spec = command.spec;
        assert_eq!(
            spec.name,
            spec.name.to_ascii_uppercase(),
            "{}",
            command.name
        );
        assert!(
            !spec.docs.summary.is_empty() && !spec.docs.since.is_empty(),
            "{}",
            command.name
        );
        assert!(!spec.docs.summary.ends_with('\n'));
        if matches!(spec.run, Run::Shard(_)) {
            assert!(
                command.first_key > 0,
                "{} has a key at a fixed place",
                command.name
            );
        }
        assert!(
            !(spec.flags.has(Flags::WRITE) && spec.flags.has(Flags::READONLY)),
            "{}",
            command.name
        );
        assert!(
            command.reads == Reads::Nothing || command.first_key == 1,
            "{} is prefetched at argument 1",
            command.name
        );
        assert!(spec.subcommands.is_empty() || command.bare().is_none() || spec.name == "COMMAND");
    }
}
