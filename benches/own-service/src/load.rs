//! Tasks that share one client, and take tickets. The numbers of each desk show whether each call was applied
//! exactly once.

use std::error::Error;
use std::time::{Duration, Instant};

use quorate::client::{Client, Reply};
use serde_json::{Value, json};
use tickets::{Command, Ticket, Tickets};
use tokio::task::JoinSet;

/// Take tickets through one client, and print one JSON object
#[derive(Debug, clap::Parser)]
pub(crate) struct Load {
    /// URLs of the servers, separated by commas
    #[arg(long, value_delimiter = ',', required = true, value_name = "URL,…")]
    servers: Vec<String>,
    /// Number of calls in flight
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// Number of desks, which the clients share
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    desks: u32,
    /// Measured time in seconds
    #[arg(long, default_value = "5", value_parser = seconds)]
    secs: Duration,
    /// Warm-up time in seconds
    #[arg(long, default_value = "1", value_parser = seconds)]
    warmup: Duration,
}

fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(secs @ 0.01..=600.0) => Ok(Duration::from_secs_f64(secs)),
        _ => Err(format!("`{text}` is not a number of seconds from 0.01 to 600")),
    }
}

impl Load {
    /// Returns the fields of `quorate bench --json`.
    pub(crate) async fn measure(self) -> Result<Value, Box<dyn Error>> {
        let client = Client::builder().servers(&self.servers).build()?;
        let start = Instant::now() + self.warmup;
        let mut tasks = JoinSet::new();
        for number in 0..self.clients {
            tasks.spawn(take_tickets(client.clone(), number % self.desks, start, start + self.secs));
        }
        let mut latencies = Vec::new();
        let mut desks = vec![Vec::new(); self.desks as usize];
        for taken in tasks.join_all().await {
            let taken = taken?;
            latencies.extend(taken.latencies);
            desks[taken.desk as usize].extend(taken.numbers);
        }
        desks.iter_mut().for_each(|numbers| numbers.sort_unstable());
        if let Some(pair) =
            desks.iter().flat_map(|numbers| numbers.windows(2)).find(|pair| pair[0] + 1 != pair[1])
        {
            return Err(format!("ticket {} follows ticket {}", pair[1], pair[0]).into());
        }
        client.close().await?;
        latencies.sort_unstable();
        let quantile = |permille: usize| latencies.get(latencies.len() * permille / 1_000);
        let secs = self.secs.as_secs_f64();
        Ok(json!({
            "secs": secs, "ops_per_sec": (latencies.len() as f64 / secs).round(), "errors": 0,
            "p50_us": quantile(500), "p99_us": quantile(990), "p999_us": quantile(999),
        }))
    }
}

/// The tickets of one task.
struct Taken {
    desk: u32,
    numbers: Vec<u64>,
    /// Of the calls that ended within the measured time, in microseconds.
    latencies: Vec<u32>,
}

async fn take_tickets(
    client: Client,
    desk: u32,
    start: Instant,
    end: Instant,
) -> quorate::client::Result<Taken> {
    let tickets = client.service::<Tickets>();
    let take = Command::Take { desk: format!("desk-{desk}"), who: "ada".to_owned() };
    let mut taken = Taken { desk, numbers: Vec::new(), latencies: Vec::new() };
    let mut now = Instant::now();
    while now < end {
        let reply: Reply<Ticket> = tickets.call(&take).await?;
        taken.numbers.push(reply.data.number);
        let begun = std::mem::replace(&mut now, Instant::now());
        if (start..end).contains(&now) {
            taken.latencies.push((now - begun).as_micros() as u32);
        }
    }
    Ok(taken)
}
