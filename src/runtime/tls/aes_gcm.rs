//! AES-GCM for TLS 1.3 records, implemented with the `ring` crate. With many connections, a key is evicted
//! from the CPU cache between two records. AWS-LC keeps its keys behind pointers, which causes a chain of
//! cache misses. The keys of `ring` are stored inline and can be prefetched.

use super::prefetch;
use quorate_core::crypto::aead::ExpandedKey;
use ring::aead::{self, Aad, Algorithm};
use rustls::crypto::CipherSuiteCommon;
use rustls::crypto::aws_lc_rs::DEFAULT_CIPHER_SUITES;
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter, Nonce,
    OutboundOpaqueMessage, OutboundPlainMessage, PrefixedPayload, Tls13AeadAlgorithm,
    UnsupportedOperationError, make_tls13_aad,
};
use rustls::{
    CipherSuite, ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion, SupportedCipherSuite,
    Tls13CipherSuite,
};
use std::sync::LazyLock;

/// The default suites of rustls, in their order.
pub(super) static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
    LazyLock::new(|| DEFAULT_CIPHER_SUITES.iter().map(|suite| on_ring(*suite).unwrap_or(*suite)).collect());

/// The same suite with the AES-GCM of `ring`, or `None` if it is not a TLS 1.3 AES-GCM suite.
fn on_ring(suite: SupportedCipherSuite) -> Option<SupportedCipherSuite> {
    let aead_alg = match suite.suite() {
        CipherSuite::TLS13_AES_128_GCM_SHA256 => const { &AesGcm(&aead::AES_128_GCM) },
        CipherSuite::TLS13_AES_256_GCM_SHA384 => const { &AesGcm(&aead::AES_256_GCM) },
        _ => return None,
    };
    let suite = suite.tls13()?;
    let suite = Tls13CipherSuite { common: CipherSuiteCommon { ..suite.common }, aead_alg, ..*suite };
    Some(SupportedCipherSuite::Tls13(Box::leak(Box::new(suite))))
}

struct AesGcm(&'static Algorithm);

impl Tls13AeadAlgorithm for AesGcm {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        Box::new(TrafficKey { key: ExpandedKey::new(self.0, key.as_ref()), iv })
    }
    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        Box::new(TrafficKey { key: ExpandedKey::new(self.0, key.as_ref()), iv })
    }
    fn key_len(&self) -> usize {
        self.0.key_len()
    }
    fn extract_keys(
        &self,
        key: AeadKey,
        iv: Iv,
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Ok(match self.key_len() {
            16 => ConnectionTrafficSecrets::Aes128Gcm { key, iv },
            _ => ConnectionTrafficSecrets::Aes256Gcm { key, iv },
        })
    }
}

struct TrafficKey {
    key: ExpandedKey,
    iv: Iv,
}

impl TrafficKey {
    fn nonce(&self, sequence: u64) -> aead::Nonce {
        aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, sequence).0)
    }
}

impl MessageEncrypter for TrafficKey {
    fn encrypt(
        &mut self,
        message: OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let length = self.encrypted_payload_len(message.payload.len());
        prefetch(self);
        let mut record = PrefixedPayload::with_capacity(length);
        record.extend_from_chunks(&message.payload);
        record.extend_from_slice(&[message.typ.into()]);
        let header = Aad::from(make_tls13_aad(length));
        let tag = self.key.seal_in_place_separate_tag(self.nonce(sequence), header, record.as_mut());
        record.extend_from_slice(tag.or(Err(Error::EncryptError))?.as_ref());
        // RFC 8446, 5.2 fixes the outer type and version.
        Ok(OutboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, record))
    }
    fn encrypted_payload_len(&self, plaintext: usize) -> usize {
        plaintext + size_of::<u8>() + aead::MAX_TAG_LEN
    }
}

impl MessageDecrypter for TrafficKey {
    fn decrypt<'a>(
        &mut self,
        mut record: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        prefetch(self);
        let header = Aad::from(make_tls13_aad(record.payload.len()));
        let opened = self.key.open_in_place(self.nonce(sequence), header, &mut record.payload);
        let length = opened.or(Err(Error::DecryptError))?.len();
        record.payload.truncate(length);
        record.into_tls13_unpadded_message()
    }
}
