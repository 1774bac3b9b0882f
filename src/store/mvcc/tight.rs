//! Decodes protobuf transactions without wasting memory on spare `Vec` capacity.
//!
//! A `Vec` allocates space for four elements at its first push. Nested transactions with one operation each
//! would thus take four times the memory of a flat transaction. With this decoder, a list has at most twice
//! the capacity that it needs.
//!
//! # Invariants
//!
//! This decoder accepts the same bytes as the generated decoder of prost 0.14, and produces an equal message.

use aspen_model::request::Op;
use aspen_model::request_op::Request as OneOf;
use aspen_model::{Request, RequestOp, TxnRequest};
use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, message};
use prost::{DecodeError, Message, Name};

/// Wraps a protobuf message so that decoding allocates little spare capacity in the `Vec`s of its
/// transactions.
#[derive(Debug, Default)]
pub struct Tight<M>(pub M);

/// A message that can contain a transaction.
trait Nesting: Message + Default {
    /// Like prost's `merge_field`, decodes the field `number` into this message. Unlike it, allocates little
    /// spare capacity in the `Vec`s of transactions.
    fn merge_tightly(
        &mut self,
        number: u32,
        wire: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError>;
}

fn nested<M: Nesting>(
    begun: M,
    wire: WireType,
    buf: &mut impl Buf,
    context: DecodeContext,
) -> Result<M, DecodeError> {
    let mut tight = Tight(begun);
    message::merge(wire, &mut tight, buf, context)?;
    Ok(tight.0)
}

impl Nesting for Request {
    fn merge_tightly(
        &mut self,
        number: u32,
        wire: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        const TXN: u32 = 5;
        if number != TXN {
            return self.merge_field(number, wire, buf, context);
        }
        let begun = if let Some(Op::Txn(txn)) = self.op.take() { txn } else { TxnRequest::default() };
        self.op = Some(Op::Txn(nested(begun, wire, buf, context)?));
        Ok(())
    }
}

impl Nesting for RequestOp {
    fn merge_tightly(
        &mut self,
        number: u32,
        wire: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        const REQUEST_TXN: u32 = 4;
        if number != REQUEST_TXN {
            return self.merge_field(number, wire, buf, context);
        }
        let begun =
            if let Some(OneOf::RequestTxn(txn)) = self.request.take() { txn } else { TxnRequest::default() };
        self.request = Some(OneOf::RequestTxn(nested(begun, wire, buf, context)?));
        Ok(())
    }
}

impl Nesting for TxnRequest {
    fn merge_tightly(
        &mut self,
        number: u32,
        wire: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        const COMPARE: u32 = 1;
        const SUCCESS: u32 = 2;
        const FAILURE: u32 = 3;
        let ops = match number {
            COMPARE => return message::merge_repeated(wire, begin(&mut self.compare), buf, context),
            SUCCESS => &mut self.success,
            FAILURE => &mut self.failure,
            _ => return self.merge_field(number, wire, buf, context),
        };
        begin(ops).push(nested(RequestOp::default(), wire, buf, context)?);
        Ok(())
    }
}

/// If `list` is empty, reserves space for exactly one element, so that the first push does not allocate space
/// for four.
fn begin<T>(list: &mut Vec<T>) -> &mut Vec<T> {
    if list.is_empty() {
        list.reserve_exact(1);
    }
    list
}

impl<M: Nesting> Message for Tight<M> {
    fn merge_field(
        &mut self,
        number: u32,
        wire: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.0.merge_tightly(number, wire, buf, context)
    }

    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.0.encode_raw(buf);
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

impl<M: Nesting + Name> Name for Tight<M> {
    const NAME: &'static str = M::NAME;
    const PACKAGE: &'static str = M::PACKAGE;
}

#[cfg(test)]
mod tests {
    use aspen_model::{Compare, PutRequest};

    use super::*;

    #[test]
    fn decodes_as_prost_does_at_any_depth_and_without_spare_capacity() {
        let mut txn = TxnRequest::default();
        for depth in 2..55 {
            let failure = vec![PutRequest::new("k", "v").into()];
            txn = TxnRequest { compare: vec![Compare::default()], success: vec![txn.into()], failure };
            let once = Request::new(txn.clone()).encode_to_vec();
            let decode = |bytes: &[u8]| Tight::<Request>::decode(bytes).ok().map(|tight| tight.0);
            for bytes in [&once[..], &once.repeat(2)[..]] {
                assert_eq!(decode(bytes), Request::decode(bytes).ok(), "{depth} levels");
            }
            if let Some(Request { op: Some(Op::Txn(decoded)), .. }) = decode(&once) {
                assert_eq!((decoded.compare.capacity(), decoded.success.capacity()), (1, 1));
            }
        }
    }
}
