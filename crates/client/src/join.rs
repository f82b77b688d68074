//! Waiting for several futures of one task at once.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

/// Runs all futures side by side, and gives their results in order.
pub(crate) async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut running: Vec<Result<Pin<Box<F>>, F::Output>> =
        futures.into_iter().map(|future| Ok(Box::pin(future))).collect();
    poll_fn(|cx| {
        let mut all = true;
        for place in &mut running {
            if let Ok(future) = place {
                match future.as_mut().poll(cx) {
                    Poll::Ready(output) => *place = Err(output),
                    Poll::Pending => all = false,
                }
            }
        }
        if all { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    running.into_iter().filter_map(Result::err).collect()
}

/// Gives the result of the future that ends first, and prefers that of `first`.
pub(crate) async fn either<T>(
    first: impl Future<Output = T>,
    second: impl Future<Output = T>,
) -> T {
    let mut first = pin!(first);
    let mut second = pin!(second);
    poll_fn(|cx| match first.as_mut().poll(cx) {
        Poll::Pending => second.as_mut().poll(cx),
        ready => ready,
    })
    .await
}

/// Runs `work`, and `background` beside it for as long as that takes.
pub(crate) async fn beside<F: Future>(
    work: F,
    background: impl Future<Output = Infallible>,
) -> F::Output {
    let (mut work, mut background) = (pin!(work), pin!(background));
    poll_fn(|cx| {
        let output = work.as_mut().poll(cx);
        if output.is_pending() {
            let Poll::Pending = background.as_mut().poll(cx);
        }
        output
    })
    .await
}
