//! The configuration of all roles, from one TOML file, the environment and flags.
//!
//! Later layers override earlier ones: defaults, file (`--config`), environment (`GRANARY__SECTION__KEY`), flags.
//! Unknown keys are refused. All mistakes are reported at once, each with its source. `keys` declares each key
//! once. The crates of the roles have their own settings, which `roles::service_settings` makes from a [`Config`].

mod flags;
mod keys;
mod layers;
#[cfg(feature = "offline")]
mod object_store;
mod reference;
mod rules;
mod setting;
pub mod units;

pub use flags::SettingArgs;
pub use keys::Config;
use keys::Tls;
pub use layers::{Mistakes, Sources};
pub use reference::{print, reference};
pub(crate) use setting::{LogFormat, SecretRef};
pub(crate) use units::ByteCount;

impl Tls {
    /// `None` if the process has no certificate.
    pub fn settings(&self) -> Option<granary_tls::Settings> {
        let Self { certificate, key, ca, peer_name, mode, reload_interval } = self.clone();
        let (identity, peer_name) = (Some((certificate?, key?)), Some(peer_name));
        Some(granary_tls::Settings { identity, ca, peer_name, mode, reload_interval })
    }

    /// Whether every connection has TLS.
    pub fn is_required(&self) -> bool {
        self.certificate.is_some() && self.mode == granary_tls::Mode::Required
    }
}
