//! Encodes and decodes the messages of a stream that has an encoder of its own: watches and keep-alives.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, Encoder};

/// So many bytes of encoded answers are sent without waiting for more.
pub(super) const FLUSH_BYTES: usize = 32 << 10;

/// Buffers that begin with `bytes`. tonic's begin with 8 KiB, which is too much for many thousands of streams. It also
/// uses them from end to end, so those of a hundred streams do not stay in the processor's cache.
pub(super) fn buffers(bytes: usize) -> BufferSettings {
    BufferSettings::new(bytes, FLUSH_BYTES)
}

/// Encodes answers with `E`, and decodes requests of the type `R` with a buffer like that of `E`.
pub(super) struct StreamCodec<E, R>(E, PhantomData<R>);

pub(super) struct RequestDecoder<R>(BufferSettings, PhantomData<R>);

impl<R> RequestDecoder<R> {
    pub(super) fn new(buffers: BufferSettings) -> Self {
        RequestDecoder(buffers, PhantomData)
    }
}

impl<E, R> StreamCodec<E, R> {
    pub(super) fn new(encoder: E) -> Self {
        StreamCodec(encoder, PhantomData)
    }
}

impl<E, R> Codec for StreamCodec<E, R>
where
    E: Encoder<Error = Status, Item: Send + 'static> + Copy + Send + 'static,
    R: Message + Default + 'static,
{
    type Encode = E::Item;
    type Decode = R;
    type Encoder = E;
    type Decoder = RequestDecoder<R>;

    fn encoder(&mut self) -> E {
        self.0
    }

    fn decoder(&mut self) -> RequestDecoder<R> {
        RequestDecoder::new(self.0.buffer_settings())
    }
}

impl<R: Message + Default> Decoder for RequestDecoder<R> {
    type Item = R;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<R>, Status> {
        R::decode(from).map(Some).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0
    }
}
