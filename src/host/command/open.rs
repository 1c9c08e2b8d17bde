//! Opens the client of a command.

use super::{Failure, code, login, security};
use crate::client::blocking::block_on;
use crate::client::credentials::Identity;
use crate::client::{Client, Log, Settings};
use crate::pflag::Flags;

/// A command line that names a cluster.
pub trait CommandLine {
    fn settings(&mut self) -> Result<Settings, Failure>;
}

impl<T: CommandLine> CommandLine for &mut T {
    fn settings(&mut self) -> Result<Settings, Failure> {
        T::settings(self)
    }
}

impl<T: CommandLine> CommandLine for Box<T> {
    fn settings(&mut self) -> Result<Settings, Failure> {
        T::settings(self)
    }
}

impl Settings {
    pub fn read(command_line: &mut impl CommandLine) -> Result<Settings, Failure> {
        command_line.settings()
    }

    /// Requests an HTTP page of the member at this endpoint, with the token of the user who has logged in. Returns the
    /// status and the body.
    pub async fn page(&self, endpoint: &str, method: &str, path: &str) -> Result<(u16, String), String> {
        let (address, header) = (self.dialing.address(endpoint), self.identity.http_header());
        self.dialing.dialer.request_with(&address, method, path, &header).await
    }

    /// The same settings for the destination of `make-mirror`.
    pub fn for_destination(&self, flags: &Flags, endpoints: Vec<String>) -> Result<Settings, Failure> {
        let mut dialing = self.dialing.clone();
        dialing.secure(flags, security::DESTINATION, &endpoints)?;
        Ok(Settings { endpoints, dialing, identity: Identity::read(flags, login::DESTINATION)?, ..self.clone() })
    }
}

impl Client {
    /// Opens the client for this command line, and logs in.
    pub fn open(command_line: &mut impl CommandLine) -> Result<Client, Failure> {
        Client::open_with(&Settings::read(command_line)?)
    }

    pub fn open_with(settings: &Settings) -> Result<Client, Failure> {
        let client = Client::with(settings, settings.endpoints.clone(), Log::Command)?;
        block_on(client.log_in()).map_err(|why| Failure::new(code::BAD_CONNECTION, why))?;
        Ok(client)
    }

    pub fn with(settings: &Settings, endpoints: Vec<String>, log: Log) -> Result<Client, Failure> {
        Client::new(settings, endpoints, log).map_err(|why| Failure::new(code::BAD_CONNECTION, why))
    }
}
