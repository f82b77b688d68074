//! The crate as a whole: queries against a plain scan, changes between the steps of a job, and input of any kind.

mod against_scan;
mod any_input;
mod costs;
mod cursors;
mod examples;

use std::collections::BTreeMap;
use std::sync::Arc;

use larder_base::hash::KeyHasher;
use larder_base::slot::Slot;
use larder_base::time::Millis;
use larder_protocol::{Reply, Version};

use crate::{
    Document, Error, Index, Job, KeyType, Kind, Next, Partial, Prepared, Request, Schema, Scope,
};

const NOW: Millis = Millis(1000);

#[derive(Clone, Debug, Default)]
struct Hash(BTreeMap<&'static str, Vec<u8>>);

impl Document for Hash {
    fn key_type(&self) -> KeyType {
        KeyType::Hash
    }

    fn visit(&self, identifier: &[u8], visit: &mut dyn FnMut(&[u8])) {
        self.0
            .iter()
            .filter(|(name, _)| name.as_bytes() == identifier)
            .for_each(|(_, it)| visit(it));
    }

    fn visit_all(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.0.iter().for_each(|(name, value)| visit(name.as_bytes(), value));
    }

    fn field_deadline(&self, _: &[u8]) -> Option<Millis> {
        None
    }
}

/// An index with the records that it follows.
struct Store {
    index: Index,
    records: BTreeMap<String, Hash>,
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split_whitespace().map(str::as_bytes).collect()
}

fn blob(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|number| number.to_le_bytes()).collect()
}

impl Store {
    fn new(schema: &str) -> Store {
        let schema = Arc::new(Schema::parse(&words(schema)).unwrap());
        Store { index: Index::new(schema, KeyHasher::new(1, 2)), records: BTreeMap::new() }
    }

    fn put(&mut self, key: &str, hash: Hash) {
        self.index.put(key.as_bytes(), Prepared::new(&self.index.schema, &hash, None));
        self.records.insert(key.to_owned(), hash);
    }

    fn set(&mut self, key: &str, fields: &[(&'static str, &str)]) {
        self.put(
            key,
            Hash(fields.iter().map(|(name, it)| (*name, it.as_bytes().to_vec())).collect()),
        );
    }

    fn remove(&mut self, key: &str) {
        self.index.remove(key.as_bytes());
        self.records.remove(key);
    }

    fn parse(
        &self,
        kind: Kind,
        query: &str,
        options: &str,
        vector: &[f32],
    ) -> Result<Arc<Request>, Error> {
        let vector = blob(vector);
        let options =
            options.split_whitespace().map(|word| word.replace('·', " ")).collect::<Vec<_>>();
        let mut args = vec![query.as_bytes(), b"PARAMS", b"2", b"v", &vector];
        args.extend(options.iter().map(String::as_bytes));
        Request::parse(kind, &self.index.schema, &args, 1).map(Arc::new)
    }

    /// Runs a request on the keys that `allows` lets through, and calls `between` after every step.
    fn run_with(
        &mut self,
        request: &Arc<Request>,
        allows: &dyn Fn(Slot, &[u8]) -> bool,
        between: &mut dyn FnMut(&mut Store, &Next),
    ) -> Result<Partial, Error> {
        let (mut job, scope) = (Job::new(Arc::clone(request), 1 << 20), Scope { now: NOW, allows });
        loop {
            let next = job.advance(&self.index, &scope)?;
            between(self, &next);
            match next {
                Next::Step => {}
                Next::Read(key) => {
                    let record = self.records.get(std::str::from_utf8(&key).unwrap());
                    job.read(&self.index, &scope, record.map(|it| it as &dyn Document))?;
                }
                Next::Done => return Ok(job.finish()),
            }
        }
    }

    fn run(&mut self, request: &Arc<Request>) -> Partial {
        self.run_with(request, &|_, _| true, &mut |_, _| {}).unwrap()
    }
}

/// The RESP2 reply as its strings and numbers, without the structure.
fn flat_reply(request: &Request, parts: Vec<Partial>) -> String {
    let mut out = Vec::new();
    request.reply(parts, &mut Reply::new(&mut out, Version::Resp2)).unwrap();
    let text = String::from_utf8_lossy(&out);
    let lines = text.lines().filter(|line| !line.starts_with(['*', '$']));
    lines.map(|line| line.trim_start_matches(':')).collect::<Vec<_>>().join(" ")
}
