//! Requests to other machines. A slow answer counts, but a silent machine holds up nobody.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, timeout, timeout_at};

/// Time limit for the answer of another machine. It covers a new connection and a commit, with round trips of
/// 1 s and syncs of 500 ms.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// Returns the first answer to any of the `requests`, or `None` if all fail. Each one begins when the one before it
/// has failed or has had its `head_start`, and the earlier ones go on.
pub(crate) async fn first_answer<T>(
    requests: impl IntoIterator<Item = impl Future<Output = Option<T>>>,
    head_start: Duration,
) -> Option<T> {
    let mut running = FuturesUnordered::new();
    for request in requests {
        running.push(request);
        if let Ok(Some(Some(answer))) = timeout(head_start, running.next()).await {
            return Some(answer);
        }
    }
    running.filter_map(std::future::ready).next().await
}

/// Returns the answers to the `running` requests. Once it has one, it waits for the others only until `end`, or
/// for as long again as that one has taken.
pub(crate) async fn all_answers<T>(
    running: FuturesUnordered<impl Future<Output = Option<T>>>,
    end: Instant,
) -> Vec<T> {
    let begun = Instant::now();
    let mut arriving = running.filter_map(std::future::ready);
    let mut answers = Vec::from_iter(arriving.next().await);
    let end = end.max(Instant::now() + begun.elapsed());
    while let Ok(Some(answer)) = timeout_at(end, arriving.next()).await {
        answers.push(answer);
    }
    answers
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    /// A request that ends after these seconds, and whether it then has an answer.
    type Request = (u32, bool);
    const SILENT: Request = (10, false);
    const REFUSED: Request = (0, false);

    async fn run((seconds, has_answer): Request) -> Option<u32> {
        sleep(seconds * SECOND).await;
        has_answer.then_some(seconds)
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_answer_counts_however_slow_it_is() {
        let first = async |requests: &[Request]| {
            let begun = Instant::now();
            (first_answer(requests.iter().copied().map(run), SECOND).await, begun.elapsed().as_secs())
        };
        assert_eq!(first(&[(4, true), (4, true), SILENT]).await, (Some(4), 4));
        assert_eq!(first(&[SILENT, (0, true)]).await, (Some(0), 1));
        assert_eq!(first(&[REFUSED, (0, true)]).await, (Some(0), 0));
        assert_eq!(first(&[REFUSED, REFUSED]).await, (None, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_machine_delays_the_other_answers_only_briefly() {
        let all = async |requests: &[Request]| {
            let begun = Instant::now();
            let answers = all_answers(requests.iter().copied().map(run).collect(), begun + 2 * SECOND).await;
            (answers, begun.elapsed().as_secs())
        };
        assert_eq!(all(&[(0, true), (1, true), SILENT]).await, (vec![0, 1], 2));
        assert_eq!(all(&[(3, true), (4, true), SILENT]).await, (vec![3, 4], 6));
        assert_eq!(all(&[REFUSED, (5, true)]).await, (vec![5], 5));
        assert_eq!(all(&[REFUSED, REFUSED]).await, (vec![], 0));
    }
}
