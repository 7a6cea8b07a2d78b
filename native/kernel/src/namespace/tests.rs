//! Tests namespace threads against real network namespaces.

use std::fs;
use std::process::Command;
use std::sync::mpsc::sync_channel;

use super::*;
use crate::fresh_namespace::in_test_namespace;
use crate::route::list_links;

/// The path of the calling thread's namespace.
fn own_path() -> PathBuf {
    PathBuf::from(format!("/proc/self/task/{}/ns/net", nix::unistd::gettid()))
}

fn threads_named(name: &str) -> usize {
    let tasks = fs::read_dir("/proc/self/task").unwrap();
    let names = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
    names.filter(|comm| comm.trim() == name).count()
}

#[test]
fn enters_a_namespace_by_path_and_leaves_nothing_behind() {
    in_test_namespace(
        "enters_a_namespace_by_path_and_leaves_nothing_behind",
        || {
            let inherited = NamespaceThread::open(None).unwrap();
            let bridge = "ip link add nsv-a type bridge".split(' ');
            let words: Vec<&str> = bridge.collect();
            assert!(
                Command::new(words[0])
                    .args(&words[1..])
                    .status()
                    .unwrap()
                    .success()
            );
            let by_path = NamespaceThread::open(Some(&own_path())).unwrap();
            let found = by_path.run_now(|sockets| list_links(sockets.route().unwrap()).unwrap());
            assert!(found.iter().any(|link| link.name == "nsv-a"));
            // Concurrent tests may briefly have threads with the same name.
            assert!(threads_named("netns-net") >= 1);
            by_path.close();
            inherited.close();
            let is_gone = (0..100_000).any(|_| {
                std::thread::yield_now();
                threads_named("netns-net") == 0
            });
            assert!(is_gone);
        },
    );
}

#[test]
fn reports_why_a_namespace_cannot_be_entered() {
    let missing = Path::new("/run/netns/nsv-missing");
    let Err(NamespaceError::Enter {
        operation, source, ..
    }) = NamespaceThread::open(Some(missing))
    else {
        panic!("entered");
    };
    assert_eq!((operation, source), ("open", Errno(libc::ENOENT)));
    let file = Path::new("/proc/self/status");
    let Err(NamespaceError::Enter {
        operation, source, ..
    }) = NamespaceThread::open(Some(file))
    else {
        panic!("entered");
    };
    assert_eq!((operation, source), ("setns", Errno(libc::EINVAL)));
}

#[test]
fn rejects_jobs_beyond_the_limit_and_runs_the_queued_ones() {
    let namespace = NamespaceThread::open(None).unwrap();
    let (release, gate) = sync_channel::<()>(0);
    let (started, is_started) = sync_channel(0);
    namespace
        .post(move |_| {
            started.send(()).unwrap();
            gate.recv().unwrap();
        })
        .unwrap();
    is_started.recv().unwrap();
    let (count, ran) = sync_channel(QUEUE_LIMIT);
    for _ in 0..QUEUE_LIMIT {
        let count = count.clone();
        namespace.post(move |_| count.send(()).unwrap()).unwrap();
    }
    assert_eq!(namespace.post(|_| {}), Err(NamespaceError::Busy));
    release.send(()).unwrap();
    namespace.close();
    assert_eq!(ran.try_iter().count(), QUEUE_LIMIT);
}
