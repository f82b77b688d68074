//! The applications, and how each is installed and started. Their programs are in tests/applications.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::workloads::{Cache, Jobs, Redelivery, Sessions, Workers, Workload};
use crate::foreign;

pub struct Application {
    pub name: &'static str,
    pub install: fn() -> Result<Programs>,
    pub workloads: fn() -> Vec<Box<dyn Workload>>,
}

/// The command lines of an application.
pub struct Programs {
    pub front: Vec<PathBuf>,
    pub worker: Option<Vec<PathBuf>>,
}

/// Enough for the other threads of a worker to finish their jobs.
const NO_REDELIVERY: Duration = Duration::from_secs(10);
/// A job's lock lasts 30 seconds, and BullMQ needs up to two sweeps, 30 seconds apart, to find a job without one.
const STALLED_JOBS: Duration = Duration::from_secs(100);

pub const APPLICATIONS: &[Application] = &[
    Application {
        name: "django",
        install: || python("django_site.py").map(alone),
        workloads: || vec![Box::new(Cache::default()), Box::new(Sessions::default())],
    },
    Application {
        name: "celery",
        install: || python("celery_queue.py").map(with_worker),
        workloads: || vec![Box::new(Redelivery), Box::new(Jobs::new(NO_REDELIVERY))],
    },
    Application {
        name: "bullmq",
        install: bullmq,
        workloads: || vec![Box::new(Jobs::new(STALLED_JOBS)), Box::new(Workers)],
    },
    Application {
        name: "sidekiq",
        install: || Ok(sidekiq()),
        workloads: || vec![Box::new(Jobs::new(NO_REDELIVERY))],
    },
    Application { name: "larder-python", install: python_library, workloads: cache },
    Application { name: "larder-node", install: node_library, workloads: cache },
    Application { name: "go-redis", install: go_redis, workloads: cache },
    Application { name: "jedis", install: jedis, workloads: cache },
    Application {
        name: "predis",
        install: || Ok(alone(vec!["php".into(), source("predis_cache.php")])),
        workloads: cache,
    },
];

fn cache() -> Vec<Box<dyn Workload>> {
    vec![Box::new(Cache::default())]
}

fn source(file: &str) -> PathBuf {
    foreign::root().join("tests/applications").join(file)
}

fn alone(front: Vec<PathBuf>) -> Programs {
    Programs { front, worker: None }
}

fn with_worker(front: Vec<PathBuf>) -> Programs {
    Programs { worker: Some([&front[..], &["worker".into()]].concat()), front }
}

fn python(file: &str) -> Result<Vec<PathBuf>> {
    Ok(vec![foreign::python(foreign::APPLICATIONS)?, source(file)])
}

fn python_library() -> Result<Programs> {
    let path = format!("PYTHONPATH={}", foreign::root().join("clients/python").display());
    let python = foreign::python(foreign::APPLICATIONS)?;
    Ok(alone(vec!["env".into(), path.into(), python, source("library_cache.py")]))
}

fn node_library() -> Result<Programs> {
    let path = format!("NODE_PATH={}/node_modules", foreign::node_applications()?.display());
    Ok(alone(vec!["env".into(), path.into(), "node".into(), source("library_cache.mjs")]))
}

fn bullmq() -> Result<Programs> {
    Ok(with_worker(vec!["node".into(), foreign::node_applications()?.join("bullmq_queue.mjs")]))
}

fn sidekiq() -> Programs {
    let file = source("sidekiq_queue.rb");
    Programs {
        front: vec!["ruby".into(), file.clone()],
        worker: Some(vec!["sidekiq".into(), "--require".into(), file]),
    }
}

fn go_redis() -> Result<Programs> {
    let program = foreign::built("applications/go-cache");
    let mut go = Command::new("go");
    go.env("GO111MODULE", "off").env("GOPATH", "/usr/share/gocode");
    foreign::run(go.args(["build", "-o", &program]).arg(source("go_cache.go")))?;
    Ok(alone(vec![program.into()]))
}

fn jedis() -> Result<Programs> {
    let classes = foreign::built("applications/java");
    let path = format!("{classes}:{}/*", foreign::jedis()?.display());
    foreign::run(
        Command::new("javac").args(["-cp", &path, "-d", &classes]).arg(source("JedisCache.java")),
    )?;
    Ok(alone(["java", "-cp", &path, "JedisCache"].map(PathBuf::from).into()))
}
