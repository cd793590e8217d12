//! Background tasks run on threads with a lower priority, end with their caller and pass on their panics.

#![allow(clippy::disallowed_methods, reason = "tests run in real time")]

use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use granary_runtime::{Background, Runtime, TaskKind};
use tokio::runtime::{Builder, Runtime as TokioRuntime};
use tokio::sync::oneshot;

/// A process: its runtime and its background threads.
fn process() -> (TokioRuntime, Background, Runtime) {
    let main = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("threads");
    let background = Background::start().expect("threads");
    let runtime = main.block_on(async { Runtime::system().with_background(&background) });
    (main, background, runtime)
}

/// The niceness of the calling thread.
fn niceness() -> i32 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("Linux");
    // Niceness is the 17th field after the name, which may contain spaces; see proc(5).
    let (_, fields) = stat.rsplit_once(')').expect("a name");
    fields.split_whitespace().nth(16).expect("a niceness").parse().expect("a number")
}

async fn niceness_of_task(runtime: &Runtime) -> i32 {
    let (sender, answer) = oneshot::channel();
    runtime.spawn(TaskKind::Request, "niceness", async move { sender.send(niceness()).expect("somebody waits") });
    answer.await.expect("the task answers")
}

#[test]
fn background_tasks_have_a_lower_priority() {
    let (main, _runtime, runtime) = process();
    main.block_on(async {
        let usual = niceness();
        assert_eq!(niceness_of_task(&runtime).await, usual);
        for background in [runtime.background(), runtime.background_thread()] {
            assert_eq!(niceness_of_task(&background).await, (usual + 5).min(19));
            assert_eq!(background.run(async { niceness() }).await, (usual + 5).min(19));
            let started = || std::thread::spawn(niceness).join().expect("no panic");
            assert_eq!(background.blocking(started).await.expect("no panic"), (usual + 5).min(19));
            // A task that is started from there runs where its own runtime says.
            let from_there = runtime.clone();
            assert_eq!(background.run(async move { niceness_of_task(&from_there).await }).await, usual);
        }
    });
}

#[test]
fn tasks_on_a_background_thread_share_it() {
    let (main, _background, runtime) = process();
    main.block_on(async {
        let one = runtime.background_thread();
        let other = one.clone();
        let thread = async || std::thread::current().id();
        let first = one.run(thread()).await;
        // The same holds for tasks that are started from there, and for clones.
        let started = async { tokio::spawn(async { std::thread::current().id() }).await.expect("no panic") };
        assert_eq!(one.run(started).await, first);
        assert_eq!(other.run(thread()).await, first);
        assert_ne!(runtime.background().run(thread()).await, first);
    });
}

#[test]
fn tasks_run_on_the_given_runtime() {
    let (main, _background, runtime) = process();
    let other = Builder::new_multi_thread().worker_threads(1).thread_name("other").build().expect("threads");
    for runtime in [runtime, Runtime::system()] {
        let runtime = runtime.on_runtime(other.handle().clone());
        let name = main.block_on(runtime.run(async { std::thread::current().name().map(ToOwned::to_owned) }));
        assert_eq!(name.as_deref(), Some("other"));
    }
}

#[test]
fn a_background_future_is_dropped_with_its_caller() {
    let (main, _runtime, runtime) = process();
    main.block_on(async {
        let (begun, has_begun) = oneshot::channel();
        let (held, mut released) = oneshot::channel::<()>();
        let background = runtime.background();
        let waiting = background.run(async move {
            begun.send(()).expect("somebody waits");
            std::future::pending::<()>().await;
            drop(held);
        });
        tokio::select! {
            () = waiting => unreachable!("it never ends by itself"),
            begun = has_begun => begun.expect("it begins"),
        }
        let gone = tokio::time::timeout(Duration::from_secs(30), &mut released).await;
        assert!(gone.expect("it was dropped").is_err());
    });
}

#[test]
#[should_panic(expected = "a panic in the background")]
fn a_panic_in_the_background_reaches_the_caller() {
    let (main, _runtime, runtime) = process();
    main.block_on(runtime.background().run(async { panic!("a panic in the background") }));
}

#[test]
fn serialized_blocking_work_runs_one_at_a_time() {
    let (main, _background, runtime) = process();
    main.block_on(async {
        let (begins, others) = std::sync::mpsc::channel();
        let (one, other) = (runtime.background(), runtime.background_thread());
        // If the second piece of work ran next to the first, it would send a message. The first one receives none.
        let first = one.blocking_serialized(move || others.recv_timeout(Duration::from_millis(100)));
        let (first, second) = tokio::join!(first, other.blocking_serialized(move || begins.send(())));
        assert_eq!(first.expect("no panic"), Err(RecvTimeoutError::Timeout));
        assert!(second.expect("no panic").is_err());
    });
}

#[test]
fn shutdown_ends_the_wait_for_serialized_work() {
    let (main, _background, runtime) = process();
    main.block_on(async {
        let (ends, end) = std::sync::mpsc::channel::<()>();
        let working = runtime.blocking_serialized(move || end.recv());
        let waiting = runtime.child();
        let both = async {
            waiting.begin_shutdown();
            let done = waiting.blocking_serialized(|| ()).await;
            drop(ends);
            done
        };
        let (first, second) = tokio::join!(working, both);
        assert!(first.expect("no panic").is_err());
        assert!(second.is_err());
    });
}

#[test]
fn the_lower_priority_is_relative_to_that_of_the_process() {
    let mut nice = std::process::Command::new("nice");
    nice.args(["-n", "2"]).arg(std::env::current_exe().expect("a path"));
    let output = nice.args(["--exact", "background_tasks_have_a_lower_priority"]).output().expect("runs");
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}
