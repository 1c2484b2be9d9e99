//! Creates, finds and uses the PKCS#11 objects of one key in an HSM (a *token*). The objects share a label
//! and an id.

use super::sessions::KeySession;
use super::{Error, Purpose, Uri};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::eddsa::{EddsaParams, EddsaSignatureScheme};
use cryptoki::mechanism::elliptic_curve::{EcKdf, Ecdh1DeriveParams};
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::Session;
use quorate_core::crypto::signer::agreement_scalar;
use quorate_core::crypto::{Signature, SigningKey, VerifyingKey};
use zeroize::{Zeroize, Zeroizing};

/// The object identifiers of the curves in DER (RFC 8410).
const ED25519: [u8; 5] = [6, 3, 43, 101, 112];
const X25519: [u8; 5] = [6, 3, 43, 101, 110];
/// The header of a DER octet string of 32 bytes.
const POINT_PREFIX: [u8; 2] = [4, 32];
const ID_BYTES: u32 = 8;

/// One of a key's objects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Public,
    Signing,
    Agreement,
}

impl Part {
    fn name(self) -> &'static str {
        match self {
            Part::Public => "Ed25519 public keys",
            Part::Signing => "Ed25519 private keys",
            Part::Agreement => "X25519 private keys",
        }
    }

    /// The attributes by which it is found.
    fn selector(self, uri: &Uri) -> Vec<Attribute> {
        let (private, edwards) =
            (Attribute::Class(ObjectClass::PRIVATE_KEY), Attribute::KeyType(KeyType::EC_EDWARDS));
        let mut selector = match self {
            Part::Public => vec![Attribute::Class(ObjectClass::PUBLIC_KEY), edwards],
            Part::Signing => vec![private, edwards, Attribute::Sign(true)],
            Part::Agreement => vec![private, Attribute::Sign(false), Attribute::Derive(true)],
        };
        selector.extend(uri.object.clone().map(Attribute::Label));
        selector.extend(uri.id.clone().map(Attribute::Id));
        selector
    }

    /// The attributes with which it is created.
    fn template(self, uri: &Uri, more: impl IntoIterator<Item = Attribute>) -> Template {
        let mut template = self.selector(uri);
        template.push(Attribute::Token(true));
        match self {
            Part::Public => template.extend([Attribute::Private(false), Attribute::Verify(true)]),
            _ => template.extend([
                Attribute::Private(true),
                Attribute::Sensitive(true),
                Attribute::Extractable(false),
            ]),
        }
        template.extend(more);
        Template(template)
    }

    fn find(self, session: &Session, uri: &Uri) -> Result<ObjectHandle, Error> {
        let found = session.find_objects(&self.selector(uri))?;
        let cure = match found[..] {
            [object] => return Ok(object),
            [] if self == Part::Agreement => {
                "create the key of a node or a client with `quorate keygen --node`"
            }
            _ => "check `object` and `id`",
        };
        Err(Error(format!(
            "{} {} in the token match the URI, but one must; {cure}",
            found.len(),
            self.name()
        )))
    }

    fn find_once(
        self,
        cached: &mut Option<ObjectHandle>,
        session: &Session,
        uri: &Uri,
    ) -> Result<ObjectHandle, Error> {
        match *cached {
            Some(object) => Ok(object),
            None => Ok(*cached.insert(self.find(session, uri)?)),
        }
    }
}

/// Attributes whose secret value is wiped when they are dropped.
struct Template(Vec<Attribute>);

impl Drop for Template {
    fn drop(&mut self) {
        for attribute in &mut self.0 {
            if let Attribute::Value(secret) = attribute {
                secret.zeroize();
            }
        }
    }
}

pub(super) fn generate(key: &KeySession, token: &Uri, label: &str, purpose: Purpose) -> Result<Uri, Error> {
    let session = &key.session;
    let object = token.object.clone().or_else(|| Some(label.into()));
    let uri = Uri { object, id: Some(session.generate_random_vec(ID_BYTES)?), ..token.clone() };
    let created = match purpose {
        Purpose::Operator => generate_pair(session, &uri),
        Purpose::Node => import_twins(session, &uri),
    };
    if let Err(error) = created {
        // The id is new, so only the objects of this attempt have it. They are useless, but harmless if they stay.
        for part in [Part::Public, Part::Signing, Part::Agreement] {
            let _ = part.find(session, &uri).map(|object| session.destroy_object(object));
        }
        let needs = if purpose == Purpose::Node { "import Ed25519 and X25519" } else { "generate Ed25519" };
        return Err(Error(format!("{error}; it must be writable, and able to {needs} keys")));
    }
    Ok(uri)
}

fn generate_pair(session: &Session, uri: &Uri) -> Result<(), Error> {
    let public = Part::Public.template(uri, [Attribute::EcParams(ED25519.into())]);
    let private = Part::Signing.template(uri, []);
    session.generate_key_pair(&Mechanism::EccEdwardsKeyPairGen, &public.0, &private.0)?;
    Ok(())
}

/// Imports a node's Ed25519 and X25519 keys, because PKCS#11 cannot generate two keys with one scalar. The
/// seed comes from the token's generator, and is in memory only here.
fn import_twins(session: &Session, uri: &Uri) -> Result<(), Error> {
    let mut seed = Zeroizing::new([0; 32]);
    session.generate_random_slice(&mut *seed)?;
    let create = |part: Part, more: Vec<Attribute>| session.create_object(&part.template(uri, more).0);
    let point = [&POINT_PREFIX[..], &SigningKey::from_entropy(*seed).public().0].concat();
    create(Part::Public, vec![Attribute::EcParams(ED25519.into()), Attribute::EcPoint(point)])?;
    create(Part::Signing, vec![Attribute::EcParams(ED25519.into()), Attribute::Value(seed.to_vec())])?;
    let agreement = |kind| {
        let scalar = Attribute::Value(agreement_scalar(&seed).to_vec());
        create(Part::Agreement, vec![Attribute::KeyType(kind), Attribute::EcParams(X25519.into()), scalar])
    };
    // SoftHSM 2.6 counts X25519 among the Edwards curves.
    agreement(KeyType::EC_MONTGOMERY).or_else(|_| agreement(KeyType::EC_EDWARDS))?;
    Ok(())
}

pub(super) fn public_key(key: &KeySession, uri: &Uri) -> Result<VerifyingKey, Error> {
    let object = Part::Public.find(&key.session, uri)?;
    // Tokens differ in whether they wrap the point in an octet string.
    let bytes = match &key.session.get_attributes(object, &[AttributeType::EcPoint])?[..] {
        [Attribute::EcPoint(point)] if point.len() == 32 => point[..].try_into().ok(),
        [Attribute::EcPoint(point)] => {
            point.strip_prefix(&POINT_PREFIX).and_then(|point| point.try_into().ok())
        }
        _ => None,
    };
    let public = bytes.map(VerifyingKey).filter(VerifyingKey::is_valid);
    public.ok_or_else(|| Error("the key is not an Ed25519 key; create one with `quorate keygen`".into()))
}

pub(super) fn sign(key: &mut KeySession, uri: &Uri, message: &[u8]) -> Result<Signature, Error> {
    let object = Part::Signing.find_once(&mut key.signing, &key.session, uri)?;
    let mechanism = Mechanism::Eddsa(EddsaParams::new(EddsaSignatureScheme::Pure));
    let bytes = Zeroizing::new(key.session.sign(&mechanism, object, message)?);
    let signature = bytes[..].try_into().map(Signature);
    signature.map_err(|_| Error(format!("the token's signature has {} bytes, not 64", bytes.len())))
}

pub(super) fn agree(key: &mut KeySession, uri: &Uri, point: &[u8; 32]) -> Result<Zeroizing<[u8; 32]>, Error> {
    let object = Part::Agreement.find_once(&mut key.agreement, &key.session, uri)?;
    let mechanism = Mechanism::Ecdh1Derive(Ecdh1DeriveParams::new(EcKdf::null(), point));
    let template = [
        Attribute::Class(ObjectClass::SECRET_KEY),
        Attribute::KeyType(KeyType::GENERIC_SECRET),
        Attribute::ValueLen(32.into()),
        Attribute::Token(false),
        Attribute::Sensitive(false),
        Attribute::Extractable(true),
    ];
    let derived = key.session.derive_key(&mechanism, object, &template)?;
    let value = Template(key.session.get_attributes(derived, &[AttributeType::Value])?);
    key.session.destroy_object(derived)?;
    let product = match &value.0[..] {
        [Attribute::Value(product)] => product[..].try_into().ok().map(Zeroizing::new),
        _ => None,
    };
    product.ok_or_else(|| {
        Error("the token does not disclose the result of X25519; allow that in its policy".into())
    })
}
