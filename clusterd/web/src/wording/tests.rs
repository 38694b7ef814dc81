use std::path::Path;

use super::*;

#[test]
fn advice_becomes_words_or_is_removed() {
    for (message, expected) in [
        (
            "web is on n1; stop it first: clusterctl vm stop web",
            "web is on n1; stop it first",
        ),
        (
            "there is no VM db; try: clusterctl vm list",
            "there is no VM db",
        ),
        (
            "web is held: it crashed; to try again: clusterctl vm start web",
            "web is held: it crashed; to try again, start the VM",
        ),
        (
            "failover is disarmed; to arm it: clusterctl ha arm",
            "failover is disarmed; arm it",
        ),
        (
            "make sure that n1 is powered off, then run: clusterctl node confirm-off n1 (or, for this VM only: clusterctl vm start web)",
            "make sure that n1 is powered off, then confirm that the node is off",
        ),
        (
            "n2 cannot reach volume `a`; choose a node that can (clusterctl volume list), or migrate the disks too with --with-storage",
            "n2 cannot reach volume `a`; choose a node that can, or migrate the disks too",
        ),
        (
            "no bridge lna; create it, or define a network for it: clusterctl network add. `vm create --no-start` skips this check",
            "no bridge lna; create it, or define a network for it",
        ),
        (
            "the rule needs a node: --node NAME, or --label KEY=VALUE",
            "the rule needs a node: the node option, or the label option",
        ),
        (
            "it failed\n  try: reboot the host\n       clusterctl node remove n1",
            "it failed; reboot the host; remove the node",
        ),
        (
            "a deleted image (to release it, wait until a.raw expires from the trash of v, or empty it (clusterctl volume trash empty v a.raw))",
            "a deleted image (to release it, wait until a.raw expires from the trash of v, or empty it)",
        ),
        (
            "raise its maximum vCPUs too (--max-cpu), which applies at the next start",
            "raise its maximum vCPUs too, which applies at the next start",
        ),
        (
            "web is on n1 under t7 since entry #279 (start)",
            "web is on n1 (start)",
        ),
        (
            "cannot issue a run permit: vm-277 may not run: this node's lease expired 5 ms ago",
            "the VM may not run: this node's lease expired 5 ms ago",
        ),
    ] {
        assert_eq!(plain(message), expected);
    }
}

#[test]
fn other_text_is_unchanged() {
    for message in [
        "`--web` is not a valid name",
        "the files under t7-backups are kept (3 of them). Größe: 1.5 GiB; done.",
        "remove it with: sg_persist --out --clear",
    ] {
        assert_eq!(plain(message), message);
    }
}

/// Lists the string literals of the product code below `path`, each with its file.
fn literals(path: &Path, found: &mut Vec<(String, String)>) {
    let name = path.file_stem().unwrap().to_str().unwrap();
    if ["tests", "wording"].contains(&name) {
        return;
    }
    if path.is_dir() {
        for entry in path.read_dir().unwrap() {
            literals(&entry.unwrap().path(), found);
        }
    } else if path
        .extension()
        .is_some_and(|it| it == "rs" || it == "json")
    {
        let source = std::fs::read_to_string(path).unwrap();
        let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let source = source.replace("\\\n", "").replace("\\\"", "'");
        for line in source.lines().filter(|it| !it.trim().starts_with("//")) {
            let texts = line.split('"').skip(1).step_by(2);
            let file = path.display().to_string();
            found.extend(texts.map(|text| (file.clone(), text.replace("\\n", "\n"))));
        }
    }
}

/// Files whose messages reach only a terminal or a log on the node, or that describe the CLI.
const NOT_IN_REPLIES: &[&str] = &[
    "cluster-model/src/text/frozen.rs",
    "cluster/recovery.rs",
    "replicated/settings/table.rs",
    "cluster-model/src/text.rs",
    "clusterd/src/subcommands/announce.rs",
    "clusterd/src/base/config/",
    "clusterd/src/subcommands/host_stop.rs",
    "clusterd/src/subcommands/join.rs",
    "clusterd/src/subcommands/local_client.rs",
    "clusterd/src/main.rs",
    "clusterd/src/member/startup.rs",
    "clusterd/src/node/",
    "clusterd/src/subcommands/recover.rs",
    "clusterd/src/subcommands/recover/",
    "clusterd/src/tasks/service.rs",
    "rest/openapi.rs",
];
/// Programs that an administrator runs on a host, whose command lines stay.
const OTHER_PROGRAMS: [&str; 4] = ["sg_persist ", "nfsconf ", "vmm --", "clusterd "];

/// A failure means that a message needs one of the forms in this module's description, or an entry in `phrases`.
#[test]
fn no_message_keeps_a_command_or_loses_its_subject() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    let mut messages = Vec::new();
    for directory in ["cluster-model/src", "clusterd/src", "clusterd/web/src"] {
        literals(&root.unwrap().join(directory), &mut messages);
    }
    messages.retain(|(file, text)| {
        (text.contains(PROGRAM) || text.trim_start().contains(" --") || text.contains("`--"))
            && !NOT_IN_REPLIES.iter().any(|it| file.contains(it))
    });
    assert!(messages.len() > 300, "the scan found too few messages");
    let mut faults = Vec::new();
    for (file, message) in messages {
        let shown = plain(&message);
        let has_flag = shown.contains("--") && !OTHER_PROGRAMS.iter().any(|it| shown.contains(it));
        let last_word = shown.rsplit(' ').next().unwrap_or_default();
        let is_cut_off = shown.ends_with([':', ',', ';', '('])
            || ["run", "see", "try", "with", "then", "or", "and", "use"].contains(&last_word);
        // A message that is only advice is a part of another one.
        let is_lost = shown.is_empty() && message.split(PROGRAM).next().unwrap().contains("; ");
        if shown.contains(PROGRAM) || shown.contains('\n') || has_flag || is_cut_off || is_lost {
            faults.push(format!("{file}\n  {message}\n  {shown}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
