//! The interpreter of each thread that runs scripts, and its share of what INFO tells of their memory.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_base::limits::KIB;
use larder_protocol::Reply;
use larder_script::{Arguments, Budget, Host, Interpreter, ScriptError};

use super::Code;
use crate::config::REDIS_VERSION;
use crate::node::Node;
use crate::node::slow_scripts::InterpreterBytes;
use crate::server::Server;
use crate::system::clock::now;

/// The part of the budget for working memory that all interpreters may keep as spare room.
const SPARE_PART: usize = 16;
/// Spare room is counted in such steps, because the garbage of a library changes with every call.
const SPARE_STEP: usize = 16 * KIB;

thread_local! {
    /// Made when the thread's first script comes.
    static INTERPRETER: RefCell<Option<ThreadInterpreter>> = const { RefCell::new(None) };
}

struct ThreadInterpreter {
    interpreter: Interpreter,
    /// The revision of the libraries that it has seen.
    revision: u64,
    sums: Arc<InterpreterBytes>,
    /// What it has added to them, for scripts, for functions and as spare room.
    counted: [usize; 3],
}

/// Runs code on the interpreter of this thread.
pub(super) fn interpret(
    server: &Server,
    code: &Code,
    arguments: Arguments<'_>,
    host: &mut dyn Host,
    reply: &mut Reply<'_>,
) -> Result<(), ScriptError> {
    let mut budget = Budget::default();
    budget.memory_bytes = host.memory_budget().unwrap_or(budget.memory_bytes);
    INTERPRETER.with_borrow_mut(|own| {
        let own = own.get_or_insert_with(|| ThreadInterpreter::new(&server.node));
        let done = match code {
            Code::Script(script) => own.interpreter.run(script, arguments, host, budget, reply),
            Code::Function(library, function) => {
                own.forget_old_libraries(server);
                own.interpreter.call(library, &function.name, arguments, host, budget, reply)
            }
        };
        own.settle(&server.node);
        done
    })
}

/// The libraries have changed: this thread lets go of the variables of those that are gone. Others do so before their next function.
pub fn forget_old_libraries(server: &Server) {
    INTERPRETER.with_borrow_mut(|own| {
        let Some(own) = own else { return };
        own.forget_old_libraries(server);
        own.settle(&server.node);
    });
}

impl ThreadInterpreter {
    fn new(node: &Node) -> ThreadInterpreter {
        ThreadInterpreter {
            interpreter: Interpreter::new(REDIS_VERSION, now().0.cast_unsigned()),
            revision: 0,
            sums: Arc::clone(&node.scripts.interpreter_bytes),
            counted: [0; 3],
        }
    }

    /// Lets go of libraries that are gone, once after each change.
    fn forget_old_libraries(&mut self, server: &Server) {
        let revision = server.node.functions.revision();
        if std::mem::replace(&mut self.revision, revision) != revision {
            let interpreter = &mut self.interpreter;
            server
                .node
                .functions
                .read(|all| interpreter.keep_libraries(|library| all.contains(library)));
        }
    }

    /// Counts what the interpreter keeps, and frees new spare room if all interpreters together have too much.
    fn settle(&mut self, node: &Node) {
        let (interpreter, [.., counted]) = (&mut self.interpreter, self.counted);
        let mut spare = interpreter.spare_bytes();
        let more = spare.saturating_sub(counted);
        if more >= 2 * SPARE_STEP
            && self.sums.spare.load(Ordering::Relaxed) + more > node.ledger.part(SPARE_PART)
        {
            interpreter.shrink();
            spare = interpreter.spare_bytes();
        }
        let spare = spare / SPARE_STEP * SPARE_STEP;
        let bytes = [interpreter.script_bytes(), interpreter.function_bytes(), spare];
        self.count(bytes);
    }

    /// The sums are written only after a change: all workers share them.
    fn count(&mut self, bytes: [usize; 3]) {
        let sums = [&self.sums.scripts, &self.sums.functions, &self.sums.spare];
        for ((sum, counted), bytes) in sums.into_iter().zip(&mut self.counted).zip(bytes) {
            if bytes != *counted {
                sum.fetch_add(bytes.wrapping_sub(*counted), Ordering::Relaxed);
                *counted = bytes;
            }
        }
    }
}

impl Drop for ThreadInterpreter {
    fn drop(&mut self) {
        self.count([0; 3]);
    }
}
