package replication

import (
	"bytes"
	"io"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/actors/replica"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// The codec must encode a chunk to the same bytes as protobuf.
func TestChunkEncodingMatchesProtobuf(t *testing.T) {
	for _, size := range []int{1, 127, 128, writeSize, chunkBytes} {
		want, err := proto.Marshal(chunkMessage(randomBytes(size)))
		must(t, err)
		got, err := newCodec().Marshal(chunk{mem.SliceBuffer(randomBytes(size))})
		must(t, err)
		if !bytes.Equal(got.Materialize(), want) {
			t.Errorf("a chunk of %d bytes encodes to %d bytes, want %d as in protobuf", size, got.Len(), len(want))
		}
	}
}

// The codec must decode every message that protobuf accepts, however the bytes are split into
// buffers.
func TestMessageDecodingMatchesProtobuf(t *testing.T) {
	encode := func(messages ...*peerv1.PullResponse) (data []byte) {
		for _, message := range messages {
			encoded, err := proto.Marshal(message)
			must(t, err)
			data = append(data, encoded...)
		}
		return data
	}
	offer, piece := offerToPB(replica.Offer{Snapshot: "snap"}), chunkMessage(randomBytes(300))
	for name, data := range map[string][]byte{
		"chunk": encode(piece), "empty chunk": encode(chunkMessage(nil)), "offer": encode(offer), "nothing": {},
		"chunk twice": encode(piece, piece), "chunk before an offer": encode(piece, offer), "chunk after an offer": encode(offer, piece),
		"chunk and an unknown field": append(encode(piece), 0x78, 1), "an unknown field and a chunk": append([]byte{0x78, 1}, encode(piece)...),
		"truncated": encode(piece)[:200], "length that is too long": {0x12, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01}, "half a tag": {0x92},
	} {
		want := new(peerv1.PullResponse)
		wantErr := proto.Unmarshal(data, want)
		for _, cut := range []int{1, 2, 3, 100, 1 << 20} {
			var buffers mem.BufferSlice
			for rest := data; len(rest) > 0; rest = rest[min(cut, len(rest)):] {
				buffers = append(buffers, mem.SliceBuffer(rest[:min(cut, len(rest))]))
			}
			var got streamMessage
			if err := newCodec().Unmarshal(buffers, &got); (err == nil) != (wantErr == nil) {
				t.Errorf("%s, split at %d: got error %v, protobuf returns %v", name, cut, err, wantErr)
			}
			if wantErr != nil {
				continue
			}
			found := got.message
			if got.chunk != nil {
				data, err := io.ReadAll(got.chunk)
				must(t, err)
				found = chunkMessage(data)
			}
			want := proto.CloneOf(want)
			want.ProtoReflect().SetUnknown(nil)
			if !proto.Equal(found, want) {
				t.Errorf("%s, split at %d: %v", name, cut, found)
			}
		}
	}
}
