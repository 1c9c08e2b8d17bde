//! Reads a member's `/metrics`.

use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

pub struct Metrics(String);

impl Metrics {
    pub async fn of(endpoint: &str) -> Result<Metrics, String> {
        let get = async {
            let (mut stream, mut page) = (TcpStream::connect(endpoint).await?, String::new());
            stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await?;
            stream.read_to_string(&mut page).await.map(|_| Metrics(page))
        };
        let page = tokio::time::timeout(ANSWER_WITHIN, get).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        page.map_err(|why| format!("read the metrics of {endpoint}: {why}"))
    }

    /// The sum over all labels.
    pub fn total(&self, name: &str) -> Result<f64, String> {
        let series = self.0.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix([' ', '{']));
        let values = series.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|sum, value| sum + value).ok_or_else(|| format!("there is no metric {name}"))
    }
}
