//! `watch`: a live view of a cluster. It only reads what the processes show on their HTTP ports.
//!
//! | file | job |
//! |---|---|
//! | `sample` | what the processes said at one moment |
//! | `sampler` | asks them |
//! | `story` | turns the differences between samples into lines |
//! | `screen` | lays out a sample and the newest lines for a terminal |

mod sample;
mod sampler;
mod screen;
mod story;
#[cfg(test)]
mod tests;

use self::sampler::Sampler;
use self::story::Story;
use super::cluster::Cluster;
use super::{Result, fail};

/// Follows a cluster, also through an outage, `down` and `up`.
pub(crate) struct Watch {
    sampler: Sampler,
    story: Story,
}

impl Watch {
    pub(crate) fn new(cluster: Cluster) -> Result<Self> {
        if cluster.dir.servers().is_empty() {
            let dir = cluster.dir.path.display();
            return fail(format!("there is no cluster in {dir}; {} creates one", cluster.hint("up")));
        }
        Ok(Self { sampler: Sampler::new(cluster), story: Story::default() })
    }

    /// Asks the processes again, and returns a line for each piece of news.
    pub(crate) async fn poll(&mut self) -> Vec<String> {
        let sample = self.sampler.take(self.story.sample()).await;
        self.story.advance(sample).iter().map(ToString::to_string).collect()
    }

    /// Returns the lines of a screen of this size, as of the last poll.
    pub(crate) fn screen(&self, columns: usize, rows: usize) -> Vec<String> {
        screen::render(&self.story, columns, rows)
    }
}
