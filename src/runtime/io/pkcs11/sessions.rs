//! The PKCS#11 modules of this process, and one logged-in session for each key.
//!
//! After an error the module is initialised again, because only then do many modules find a token that has
//! returned. No other call may run at that time, so one lock covers all calls.

use super::{Error, Uri};
use crate::config::text_file;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error as Failed, RvError};
use cryptoki::object::ObjectHandle;
use cryptoki::session::{Session, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use quorate_core::base::{SortedMap, lock};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::sync::Mutex;

/// A module is never unloaded, because it may have threads of its own.
static MODULES: Mutex<BTreeMap<PathBuf, Module>> = Mutex::new(BTreeMap::new());

/// A session, with the objects that were found through it.
pub(super) struct KeySession {
    pub session: Session,
    pub signing: Option<ObjectHandle>,
    pub agreement: Option<ObjectHandle>,
}

struct Module {
    context: Pkcs11,
    /// False if the program that embeds the node has initialised the module, and so may be using it.
    may_finalize: bool,
    sessions: SortedMap<Uri, KeySession>,
    /// The hash of the PIN that a token last rejected. A token locks itself after a few wrong ones, so none is tried twice.
    rejected: SortedMap<Uri, blake3::Hash>,
}

/// Runs `work` in the session of a key.
pub(super) fn with<T>(uri: &Uri, work: impl FnOnce(&mut KeySession) -> Result<T, Error>) -> Result<T, Error> {
    let mut modules = lock(&MODULES);
    let module = match modules.entry(uri.module.clone()) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(Module::load(uri)?),
    };
    let result = module.session(uri).and_then(work);
    if result.is_err() {
        module.reset();
    }
    result
}

impl Module {
    fn load(uri: &Uri) -> Result<Module, Error> {
        let context = Pkcs11::new(&uri.module).map_err(|error| {
            Error(format!("cannot load the module {}: {error}; check `module-path`", uri.module.display()))
        })?;
        Ok(Module { context, may_finalize: false, sessions: SortedMap::new(), rejected: SortedMap::new() })
    }

    fn reset(&mut self) {
        self.sessions.clear();
        if std::mem::take(&mut self.may_finalize) {
            // If this fails, the next initialisation reports what is wrong.
            let _ = self.context.clone().finalize();
        }
    }

    fn session(&mut self, uri: &Uri) -> Result<&mut KeySession, Error> {
        if !self.sessions.contains_key(uri) {
            match self.context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
                Ok(()) => self.may_finalize = true,
                Err(Failed::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => (),
                Err(error) => return Err(error.into()),
            }
            let slot = self.find_token(uri)?;
            // A write-protected token can still sign.
            let session =
                self.context.open_rw_session(slot).or_else(|_| self.context.open_ro_session(slot))?;
            self.log_in(&session, uri)?;
            self.sessions.insert(uri.clone(), KeySession { session, signing: None, agreement: None });
        }
        Ok(self.sessions.get_mut(uri).expect("it was there, or has just been opened"))
    }

    fn find_token(&self, uri: &Uri) -> Result<Slot, Error> {
        let (mut labels, mut matching) = (Vec::new(), Vec::new());
        for slot in self.context.get_slots_with_initialized_token()? {
            let info = self.context.get_token_info(slot)?;
            let found = [info.label(), info.manufacturer_id(), info.model(), info.serial_number()];
            let mut pairs = uri.token.iter().zip(found);
            if pairs.all(|(wanted, found)| wanted.as_ref().is_none_or(|wanted| wanted == found.as_bytes())) {
                matching.push(slot);
            }
            labels.push(info.label().to_owned());
        }
        match matching[..] {
            [slot] => Ok(slot),
            _ => Err(Error(format!(
                "{} tokens match the URI, but one must; the module has the tokens {labels:?}, so check `token` and `serial`",
                matching.len()
            ))),
        }
    }

    fn log_in(&mut self, session: &Session, uri: &Uri) -> Result<(), Error> {
        let file = uri.pin_file.display();
        let text = text_file::read(&uri.pin_file, text_file::SECRET_BYTES_MAX).map_err(|error| {
            Error(format!("cannot read the PIN file {file}: {error}; check `pin-source`"))
        })?;
        let pin = text.trim_end_matches(['\r', '\n']);
        let (token, hash) = (Uri { object: None, id: None, ..uri.clone() }, blake3::hash(pin.as_bytes()));
        let rejected = || Error(format!("the token has rejected the PIN in {file}; correct that file"));
        if self.rejected.get(&token) == Some(&hash) {
            return Err(rejected());
        }
        match session.login(UserType::User, Some(&AuthPin::from(pin))) {
            Ok(()) | Err(Failed::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(()),
            Err(Failed::Pkcs11(RvError::PinIncorrect | RvError::PinInvalid | RvError::PinLenRange, _)) => {
                self.rejected.insert(token, hash);
                Err(rejected())
            }
            Err(error) => Err(error.into()),
        }
    }
}
