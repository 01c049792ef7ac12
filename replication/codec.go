package replication

import (
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// ServerOption returns the option that a gRPC server needs in order to host a Server.
func ServerOption() grpc.ServerOption { return grpc.ForceServerCodecV2(ServerCodec()) }

// ServerCodec returns the codec that ServerOption installs, for a server that wraps it.
func ServerCodec() encoding.CodecV2 { return newCodec() }

// codec is gRPC's protobuf codec with a zero-copy path for stream chunks. The wire format is
// identical. Protobuf would copy each chunk twice into zeroed memory, which is a fifth of a
// stream's cost.
type codec struct{ encoding.CodecV2 }

func newCodec() codec { return codec{encoding.GetCodecV2(proto.Name)} }

// chunk is snapshot data that the codec encodes as a PullResponse without copying it. Sending it
// passes ownership of the buffer to gRPC.
type chunk struct{ mem.Buffer }

// streamMessage is the zero-copy target into which the codec decodes a PullResponse. It holds
// either a decoded message or chunk data.
type streamMessage struct {
	message *peerv1.PullResponse // nil if the message is a chunk
	chunk   *mem.Reader          // chunk data; its buffers are recycled as they are read
}

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	data, ok := v.(chunk)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	head := protowire.AppendTag(nil, chunkField, protowire.BytesType)
	head = protowire.AppendVarint(head, uint64(data.Len()))
	return mem.BufferSlice{mem.SliceBuffer(head), data.Buffer}, nil
}

// chunkField is the field number of the chunk in a PullResponse.
const chunkField = 2

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	p, ok := v.(*streamMessage)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	if p.chunk = parseChunk(data); p.chunk != nil {
		p.message = nil
		return nil
	}
	p.message = new(peerv1.PullResponse)
	if err := c.CodecV2.Unmarshal(data, p.message); err != nil {
		return err
	}
	// A chunk takes this slow path only if its message also has unknown fields.
	if in, ok := p.message.GetPart().(*peerv1.PullResponse_Chunk); ok {
		p.message, p.chunk = nil, newBytesReader(in.Chunk)
	}
	return nil
}

// parseChunk returns the payload of a message that contains only a chunk, or nil for any other
// message.
func parseChunk(data mem.BufferSlice) *mem.Reader {
	var head [16]byte
	known := head[:data.CopyTo(head[:])]
	field, kind, tag := protowire.ConsumeTag(known)
	if tag < 0 || field != chunkField || kind != protowire.BytesType {
		return nil
	}
	size, length := protowire.ConsumeVarint(known[tag:])
	if length < 0 || size != uint64(data.Len()-tag-length) {
		return nil
	}
	r := data.Reader()
	_, _ = r.Discard(tag + length) // The header was just parsed, so Discard cannot fail.
	return r
}

func newBytesReader(data []byte) *mem.Reader { return mem.BufferSlice{mem.SliceBuffer(data)}.Reader() }

// bufferPool recycles the buffers of outgoing chunks. gRPC's own pool would zero them before each
// use.
type bufferPool struct{ pool sync.Pool }

// Get implements mem.BufferPool. n must not exceed chunkBytes.
func (b *bufferPool) Get(n int) *[]byte {
	if data, ok := b.pool.Get().(*[]byte); ok {
		*data = (*data)[:n]
		return data
	}
	data := make([]byte, n, chunkBytes)
	return &data
}

// Put implements mem.BufferPool.
func (b *bufferPool) Put(data *[]byte) { b.pool.Put(data) }
