//! Libraries of functions: what FUNCTION works on, and where FCALL finds a function.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use larder_base::glob;
use larder_persist::rdb::{dump_functions, restore_functions};
use larder_protocol::Reply;

use crate::error::{Cause, ScriptError};
use crate::host::Host;
use crate::interpreter::load_library;
use crate::lua::Value;
use crate::lua::compile::{Compiled, SyntaxError, compile};
use crate::lua::op::Prototype;
use crate::lua::reach::{Analysis, Reach};
use crate::shebang::{ScriptFlags, library_head};

/// A library that loads.
#[derive(Debug)]
pub struct Library {
    name: Vec<u8>,
    source: Box<[u8]>,
    functions: Vec<Arc<FunctionInfo>>,
    pub(crate) prototype: Arc<Prototype>,
}

/// A function as its library registered it.
#[derive(Debug)]
pub struct FunctionInfo {
    /// Its name, which FCALL finds in upper or lower case.
    pub name: Vec<u8>,
    /// What it promises.
    pub flags: ScriptFlags,
    /// What it is for, if its library says so.
    pub description: Option<Vec<u8>>,
    /// What it can do to keys.
    pub reach: Reach,
}

impl Library {
    /// Compiles a library and runs its code to learn its functions. `version` is what it reads as `redis.REDIS_VERSION`; of the host
    /// only the log and the interruption are asked.
    ///
    /// # Errors
    /// If the shebang or the code is wrong, or it registers no function.
    pub fn new(source: &[u8], version: &str, host: &mut dyn Host) -> Result<Library, ScriptError> {
        let (name, code) = library_head(source)?;
        let Compiled { prototype, tree } =
            compile(code, b"@user_function").map_err(|SyntaxError(message)| {
                let text = [b"ERR Error compiling function: ", &message[..]].concat();
                ScriptError::new(Cause::Load, text)
            })?;
        let prototype = Arc::new(prototype);
        let (vm, registered) = load_library(version, &prototype, host)?;
        if registered.is_empty() {
            return Err(refused("No functions registered"));
        }
        let mut analysis = Analysis::of_library(&tree);
        let functions = registered.into_iter().map(|known| {
            let (name, flags, description) = (known.name, known.flags, known.description);
            let function = match known.callback {
                Value::Function(closure) => vm.function_of(closure),
                _ => None,
            };
            let reach = function.map(|function| analysis.reach_of(function.prototype.number));
            Arc::new(FunctionInfo { name, flags, description, reach: reach.unwrap_or_default() })
        });
        Ok(Library { name, source: source.into(), functions: functions.collect(), prototype })
    }

    /// The name that the shebang gives.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The source with its shebang, as it was sent.
    #[must_use]
    pub fn source(&self) -> &[u8] {
        &self.source
    }

    /// Its functions in the order in which they were registered.
    #[must_use]
    pub fn functions(&self) -> &[Arc<FunctionInfo>] {
        &self.functions
    }
}

fn refused(reason: &str) -> ScriptError {
    ScriptError::new(Cause::Load, format!("ERR {reason}"))
}

/// What FUNCTION RESTORE does with the libraries that are there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePolicy {
    /// Both stay; a name that both have is an error.
    Append,
    /// They go.
    Flush,
    /// Those of the same name go.
    Replace,
}

/// The libraries of a server. The server keeps it behind a lock: a call only clones an [`Arc`] out of it.
#[derive(Clone, Debug, Default)]
pub struct Functions {
    libraries: BTreeMap<Vec<u8>, Arc<Library>>,
    /// By function name in lower case: the library, and the function's place in it.
    by_name: HashMap<Vec<u8>, (Arc<Library>, usize)>,
}

impl Functions {
    /// None.
    #[must_use]
    pub fn new() -> Functions {
        Functions::default()
    }

    /// Loads a library, for FUNCTION LOAD; gives its name.
    ///
    /// # Errors
    /// As [`Library::new`], and if a library or function of the same name is there. Then nothing has changed.
    pub fn load(
        &mut self,
        source: &[u8],
        replace: bool,
        version: &str,
        host: &mut dyn Host,
    ) -> Result<Arc<Library>, ScriptError> {
        // The name is looked at first: code that would be refused is not run.
        let (name, _) = library_head(source)?;
        if !replace && self.libraries.contains_key(&name) {
            return Err(quoting("Library '", &name, "' already exists"));
        }
        let library = Arc::new(Library::new(source, version, host)?);
        self.insert(Arc::clone(&library))?;
        Ok(library)
    }

    /// Adds a library in the place of one of the same name.
    fn insert(&mut self, library: Arc<Library>) -> Result<(), ScriptError> {
        for function in &library.functions {
            let key = function.name.to_ascii_lowercase();
            if self.by_name.get(&key).is_some_and(|(other, _)| other.name != library.name) {
                return Err(quoting("Function ", &function.name, " already exists"));
            }
        }
        let _ = self.delete(&library.name);
        for (place, function) in library.functions.iter().enumerate() {
            let key = function.name.to_ascii_lowercase();
            self.by_name.insert(key, (Arc::clone(&library), place));
        }
        self.libraries.insert(library.name.clone(), library);
        Ok(())
    }

    /// Removes a library, for FUNCTION DELETE.
    ///
    /// # Errors
    /// If there is none of that name.
    pub fn delete(&mut self, name: &[u8]) -> Result<Arc<Library>, ScriptError> {
        let library = self.libraries.remove(name).ok_or_else(|| refused("Library not found"))?;
        self.by_name.retain(|_, (other, _)| !Arc::ptr_eq(other, &library));
        Ok(library)
    }

    /// Finds a function, for FCALL.
    #[must_use]
    pub fn find(&self, name: &[u8]) -> Option<(&Arc<Library>, &Arc<FunctionInfo>)> {
        let (library, place) = self.by_name.get(&name.to_ascii_lowercase())?;
        Some((library, library.functions.get(*place)?))
    }

    /// All libraries in the order of their names.
    pub fn libraries(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.libraries.values()
    }

    /// Whether this very library is still there.
    #[must_use]
    pub fn contains(&self, library: &Arc<Library>) -> bool {
        self.libraries.get(&library.name).is_some_and(|known| Arc::ptr_eq(known, library))
    }

    /// Libraries and functions, for FUNCTION STATS and INFO.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.libraries.len(), self.by_name.len())
    }

    /// The payload of FUNCTION DUMP.
    #[must_use]
    pub fn dump(&self) -> Vec<u8> {
        // Writing to memory does not fail, and no source is longer than a command's argument.
        dump_functions(self.libraries().map(|library| library.source())).unwrap_or_default()
    }

    /// Takes over the libraries of a payload, for FUNCTION RESTORE.
    ///
    /// # Errors
    /// If the payload is damaged, a library does not load, or names collide. Then nothing has changed.
    pub fn restore(
        &mut self,
        payload: &[u8],
        policy: RestorePolicy,
        version: &str,
        host: &mut dyn Host,
    ) -> Result<(), ScriptError> {
        let sources = restore_functions(payload).map_err(|error| refused(&error.to_string()))?;
        let mut new = Functions::new();
        for source in sources {
            new.load(&source, false, version, host)?;
        }
        let mut joined = match policy {
            RestorePolicy::Flush => Functions::new(),
            RestorePolicy::Append | RestorePolicy::Replace => self.clone(),
        };
        for (name, library) in new.libraries {
            if policy == RestorePolicy::Append && joined.libraries.contains_key(&name) {
                return Err(quoting("Library ", &name, " already exists"));
            }
            joined.insert(library)?;
        }
        *self = joined;
        Ok(())
    }

    /// Writes the reply of FUNCTION LIST: libraries whose names match the pattern, with their sources if asked for.
    pub fn write_list(&self, pattern: Option<&[u8]>, with_code: bool, reply: &mut Reply<'_>) {
        let matches = |library: &&Arc<Library>| {
            pattern.is_none_or(|pattern| glob::matches_nocase(pattern, &library.name))
        };
        reply.array(self.libraries().filter(matches).count());
        for library in self.libraries().filter(matches) {
            reply.map(if with_code { 4 } else { 3 });
            reply.bulk(b"library_name");
            reply.bulk(&library.name);
            reply.bulk(b"engine");
            reply.bulk(b"LUA");
            reply.bulk(b"functions");
            reply.array(library.functions.len());
            for function in &library.functions {
                write_function(function, reply);
            }
            if with_code {
                reply.bulk(b"library_code");
                reply.bulk(&library.source);
            }
        }
    }
}

fn write_function(function: &FunctionInfo, reply: &mut Reply<'_>) {
    reply.map(3);
    reply.bulk(b"name");
    reply.bulk(&function.name);
    reply.bulk(b"description");
    match &function.description {
        Some(description) => reply.bulk(description),
        None => reply.null(),
    }
    reply.bulk(b"flags");
    reply.set(function.flags.names().count());
    for name in function.flags.names() {
        reply.simple(name);
    }
}

fn quoting(before: &str, name: &[u8], after: &str) -> ScriptError {
    let text = [b"ERR ", before.as_bytes(), name, after.as_bytes()].concat();
    ScriptError::new(Cause::Load, text)
}
