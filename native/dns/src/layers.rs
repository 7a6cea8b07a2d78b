//! Enforces the layers that `lib.rs` describes. A module may import only those that are listed
//! before it, which also rules out cycles within a layer. Tests may import anything.

use std::fs;
use std::path::Path;

const RECORDS: &str = "clock log name query message rrset views records answer entries journal";
const FORWARDING: &str = "address client_quota forward/answer forward/cache forward/question
    forward/upstream forward/status forward/inflight forward/exchange forward/race forward
    resolved_bypass zone_store shared_zones short_names unknown_names failed_lookups resolver";
const LISTENERS: &str = "udp tcp socket_handoff listeners watchdog server control";

const EXEMPT: [&str; 5] = ["lib", "main", "tests", "fuzz", "layers"];

/// Returns the name and the source of each module in a folder and below it.
fn read_modules(folder: &Path, prefix: &str) -> Vec<(String, String)> {
    let mut modules = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().to_str().unwrap();
        if EXEMPT.contains(&stem) {
            continue;
        }
        let name = format!("{prefix}{stem}");
        if path.is_dir() {
            modules.extend(read_modules(&path, &format!("{name}/")));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            modules.push((name.trim_end_matches("/mod").to_owned(), source));
        }
    }
    modules
}

/// Returns the segment after each `crate::` and `super::`. An item of the parent module or a group
/// such as `crate::{a, b}` matches no listed module, so the test rejects it.
fn find_imports(module: &str, source: &str) -> Vec<String> {
    let parent = module.trim_end_matches(|letter| letter != '/');
    let code = source.lines().take_while(|line| *line != "mod tests {");
    let mut imports = Vec::new();
    for line in code.filter(|line| !line.trim_start().starts_with("//")) {
        for (keyword, prefix) in [("crate::", ""), ("super::", parent)] {
            for path in line.split(keyword).skip(1) {
                let segment = path.split([':', ';', ' ']).next().unwrap();
                imports.push(format!("{prefix}{segment}"));
            }
        }
    }
    imports
}

#[test]
fn a_module_imports_only_those_that_are_listed_before_it() {
    let layers = [RECORDS, FORWARDING, LISTENERS].join(" ");
    let order: Vec<_> = layers.split_whitespace().collect();
    let modules = read_modules(Path::new("src"), "");
    for (module, source) in &modules {
        let position = order.iter().position(|each| each == module);
        let lower = &order[..position.unwrap_or_else(|| panic!("{module} is in no layer"))];
        for import in find_imports(module, source) {
            assert!(
                lower.contains(&import.as_str()),
                "{module} must not import {import}"
            );
        }
    }
    assert_eq!(modules.len(), order.len(), "a listed module does not exist");
}
