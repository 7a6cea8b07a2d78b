//! Verifies Ed25519 signatures. A joining node verifies two for each member of the cluster, and
//! Node's own implementation takes four times as long.

use ed25519_dalek::{Signature, Verifier, VerifyingKey};
use napi_derive::napi;

/// Returns true if `signature` (64 bytes) is valid for `content` under `public_key` (32 bytes).
/// Arguments of another length are invalid. **Source:** RFC 8032 §5.1.7
#[napi(catch_unwind)]
#[cfg_attr(test, allow(dead_code, reason = "only Node calls it"))]
pub fn verify_ed25519(content: &[u8], signature: &[u8], public_key: &[u8]) -> bool {
    let (Ok(key), Ok(signature)) = (
        VerifyingKey::try_from(public_key),
        Signature::from_slice(signature),
    ) else {
        return false;
    };
    key.verify(content, &signature).is_ok()
}
