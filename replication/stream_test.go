package replication

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// fakeStream returns a fixed list of messages, each after a delay. It then returns end, or io.EOF
// if end is nil.
type fakeStream struct {
	ctx      context.Context
	messages []*peerv1.PullResponse
	delay    time.Duration
	silent   bool // block after the last message instead of ending
	end      error
}

func (s *fakeStream) RecvMsg(m any) error {
	if s.delay > 0 && !sleep(s.ctx, s.delay) {
		return status.FromContextError(s.ctx.Err()).Err()
	}
	switch {
	case len(s.messages) > 0:
	case s.silent:
		<-s.ctx.Done()
		return status.FromContextError(s.ctx.Err()).Err()
	case s.end != nil:
		return s.end
	default:
		return io.EOF
	}
	data, err := proto.Marshal(s.messages[0])
	if err != nil {
		return err
	}
	s.messages = s.messages[1:]
	return newCodec().Unmarshal(mem.BufferSlice{mem.SliceBuffer(data)}, m)
}

// consumeFakeStream reads s in the same way as Client.Pull.
func consumeFakeStream(ctx context.Context, s *fakeStream, take func(replica.Offer, io.Reader) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	s.ctx = ctx
	in := &streamReader{ctx: ctx, cancel: cancel, stall: NewClient(nil, 0).stall}
	offer, err := in.startPullAndReadHeader(func() (receiver, error) { return s, nil })
	if err != nil || offer.Snapshot == "" {
		return err
	}
	return in.deliverToConsumer(offer, take)
}

func chunkMessage(data []byte) *peerv1.PullResponse {
	return &peerv1.PullResponse{Part: &peerv1.PullResponse_Chunk{Chunk: data}}
}

// xxh64Stream returns the messages of a valid stream with an XXH64 checksum.
func xxh64Stream(chunks ...string) []*peerv1.PullResponse { return buildStream(true, chunks...) }

// buildStream returns the messages of a valid stream, with an XXH64 or SHA-256 checksum.
func buildStream(xxh64 bool, chunks ...string) []*peerv1.PullResponse {
	messages := []*peerv1.PullResponse{offerToPB(replica.Offer{Snapshot: "snap"})}
	messages[0].GetOffer().Xxh64 = xxh64
	all := strings.Join(chunks, "")
	for _, chunk := range chunks {
		messages = append(messages, chunkMessage([]byte(chunk)))
	}
	sum := sha256.Sum256([]byte(all))
	if xxh64 {
		return append(messages, newTrailerMessage(true, binary.BigEndian.AppendUint64(nil, xxhash.Sum64String(all)), int64(len(all))))
	}
	return append(messages, newTrailerMessage(false, sum[:], int64(len(all))))
}

// This test damages a stream of three chunks in every structural way. None of the results may count
// as complete.
func TestDamagedStreamIsRejected(t *testing.T) {
	broken := status.Error(codes.Unavailable, "connection reset")
	complete := func() []*peerv1.PullResponse { return xxh64Stream("first", "second", "third") }
	type damaged struct {
		messages []*peerv1.PullResponse
		end      error
		want     error
	}
	cases := map[string]damaged{
		"swapped":                              {slices.Concat(complete()[:1], complete()[2:3], complete()[1:2], complete()[3:]), nil, cairn.ErrCorrupt},
		"doubled":                              {slices.Concat(complete()[:2], complete()[1:]), nil, cairn.ErrCorrupt},
		"two trailers":                         {slices.Concat(complete(), complete()[4:]), nil, cairn.ErrCorrupt},
		"data after the trailer":               {slices.Concat(complete(), complete()[1:2]), nil, cairn.ErrCorrupt},
		"two offers":                           {slices.Concat(complete()[:1], complete()), nil, cairn.ErrCorrupt},
		"offer in the middle":                  {slices.Concat(complete()[:2], complete()[:1], complete()[2:]), nil, cairn.ErrCorrupt},
		"empty message":                        {slices.Concat(complete()[:2], []*peerv1.PullResponse{{}}, complete()[2:]), nil, cairn.ErrCorrupt},
		"empty chunk":                          {slices.Concat(complete()[:2], []*peerv1.PullResponse{chunkMessage(nil)}, complete()[2:]), nil, cairn.ErrCorrupt},
		"trailer without a checksum":           {slices.Concat(complete()[:4], []*peerv1.PullResponse{newTrailerMessage(true, nil, 16)}), nil, cairn.ErrCorrupt},
		"trailer with the wrong checksum type": {slices.Concat(complete()[:4], buildStream(false, "first", "second", "third")[4:]), nil, cairn.ErrCorrupt},
		"call fails at the end":                {complete(), broken, cairn.ErrUnavailable},
		"trailer of an empty stream":           {slices.Concat(complete()[:4], xxh64Stream()[1:]), nil, cairn.ErrCorrupt},
	}
	for i := range complete() {
		name := string(rune('0' + i))
		cases["message "+name+" missing"] = damaged{slices.Delete(complete(), i, i+1), nil, cairn.ErrCorrupt}
		cases["ends before message "+name] = damaged{complete()[:i], nil, cairn.ErrCorrupt}
		cases["breaks before message "+name] = damaged{complete()[:i], broken, cairn.ErrUnavailable}
	}
	for name, test := range cases {
		t.Run(name, func(t *testing.T) {
			for reader, read := range map[string]func(io.Reader, *streamRecorder) error{
				"to the end": func(r io.Reader, got *streamRecorder) error { return got.readAll(replica.Offer{}, r) },
				"exactly the expected length": func(r io.Reader, _ *streamRecorder) error {
					_, err := io.ReadFull(r, make([]byte, len("firstsecondthird")))
					return err
				},
				"one byte at a time": func(r io.Reader, got *streamRecorder) error { return got.readAll(replica.Offer{}, shortReader{r, 0}) },
			} {
				var got streamRecorder
				err := consumeFakeStream(t.Context(), &fakeStream{messages: slices.Clone(test.messages), end: test.end}, func(_ replica.Offer, r io.Reader) error { return read(r, &got) })
				if !errors.Is(err, test.want) || got.complete {
					t.Errorf("read %s: %v, want %v; complete = %t", reader, err, test.want, got.complete)
				}
			}
		})
	}
	for _, xxh64 := range []bool{true, false} {
		var got streamRecorder
		if err := consumeFakeStream(t.Context(), &fakeStream{messages: buildStream(xxh64, "first", "second", "third")}, got.readAll); err != nil || string(got.data) != "firstsecondthird" {
			t.Errorf("undamaged, xxh64 %t: %q, %v", xxh64, got.data, err)
		}
	}
}

// A stream with one flipped bit in any chunk or in the trailer must never count as complete.
func TestEveryFlippedBitIsDetected(t *testing.T) {
	for _, xxh64 := range []bool{true, false} {
		checkEveryBitFlipIsDetected(t, func() []*peerv1.PullResponse { return buildStream(xxh64, "first", "second") })
	}
}

func checkEveryBitFlipIsDetected(t *testing.T, stream func() []*peerv1.PullResponse) {
	for i, sent := range stream()[1:] {
		data, err := proto.Marshal(sent)
		must(t, err)
		for bit := range 8 * len(data) {
			messages := stream()
			flipped := slices.Clone(data)
			flipped[bit/8] ^= 1 << (bit % 8)
			end := error(nil)
			changed := new(peerv1.PullResponse)
			if proto.Unmarshal(flipped, changed) == nil {
				messages[i+1] = changed
			} else {
				messages, end = messages[:i+1], status.Error(codes.Internal, "cannot be decoded")
			}
			var got streamRecorder
			if err := consumeFakeStream(t.Context(), &fakeStream{messages: messages, end: end}, got.readAll); err == nil || got.complete {
				t.Fatalf("message %d, bit %d: %v, %q was accepted as complete", i+1, bit, err, got.data)
			}
		}
	}
}

// A stream may take arbitrarily long while data arrives. A silent stream must time out after
// exactly the stall timeout.
func TestOnlySilentStreamTimesOut(t *testing.T) {
	limit := NewClient(nil, 0).stall
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var got streamRecorder
		must(t, consumeFakeStream(t.Context(), &fakeStream{messages: xxh64Stream(slices.Repeat([]string{"x"}, 100)...), delay: limit - time.Millisecond}, got.readAll))
		if took := time.Since(start); len(got.data) != 100 || took < 100*(limit-time.Millisecond) {
			t.Errorf("%d bytes in %s", len(got.data), took)
		}
	})
	for silentAt := range xxh64Stream("first", "second") {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			var got streamRecorder
			err := consumeFakeStream(t.Context(), &fakeStream{messages: xxh64Stream("first", "second")[:silentAt], silent: true}, got.readAll)
			if took := time.Since(start); !errors.Is(err, cairn.ErrTimeout) || got.complete || took != limit {
				t.Errorf("silent before message %d: %v after %s", silentAt, err, took)
			}
		})
	}
}

// FuzzStream checks that the reader never panics, and reports a stream as complete if and only if
// it is.
func FuzzStream(f *testing.F) {
	for _, messages := range [][]*peerv1.PullResponse{
		xxh64Stream(), xxh64Stream("first", "second"), buildStream(false, "first", "second"), xxh64Stream("first", "second")[:2], append(xxh64Stream("first"), xxh64Stream("second")...),
	} {
		var data []byte
		for _, message := range messages {
			encoded, err := proto.Marshal(message)
			must(f, err)
			data = append(binary.AppendUvarint(data, uint64(len(encoded))), encoded...)
		}
		f.Add(data, byte(3))
	}
	f.Fuzz(func(t *testing.T, data []byte, step byte) {
		messages, end := decodeFuzzMessages(data)
		want, complete := decodeWithReferenceModel(messages)
		complete = complete && end == nil
		var got streamRecorder
		err := consumeFakeStream(t.Context(), &fakeStream{messages: messages, end: end}, func(offer replica.Offer, r io.Reader) error {
			return got.readAll(offer, shortReader{r, int(step)})
		})
		if got.complete != complete || got.called && complete != (err == nil) || complete && !bytes.Equal(got.data, want) {
			t.Fatalf("complete = %t, want %t; %d of %d bytes; %v", got.complete, complete, len(got.data), len(want), err)
		}
	})
}

// decodeFuzzMessages parses length-prefixed messages. It also returns the error that ends the
// stream, if the rest is malformed.
func decodeFuzzMessages(data []byte) (messages []*peerv1.PullResponse, end error) {
	for len(data) > 0 {
		size, n := binary.Uvarint(data)
		message := new(peerv1.PullResponse)
		if n <= 0 || size > uint64(len(data)-n) || proto.Unmarshal(data[n:][:size], message) != nil {
			return messages, status.Error(codes.Internal, "cannot be decoded")
		}
		messages, data = append(messages, message), data[n:][size:]
	}
	return messages, nil
}

// decodeWithReferenceModel is a simple decoder against which the real one is tested. It returns a
// stream's data, and whether the stream is complete: a header that names a snapshot, chunks, and
// one matching trailer.
func decodeWithReferenceModel(messages []*peerv1.PullResponse) (data []byte, complete bool) {
	last := len(messages) - 1
	if last < 1 || messages[0].GetOffer().GetSnapshot() == "" || messages[0].GetOffer().GetZstd() {
		return nil, false
	}
	for _, message := range messages[1:last] {
		if len(message.GetChunk()) == 0 {
			return nil, false
		}
		data = append(data, message.GetChunk()...)
	}
	end, sum := messages[last].GetEnd(), sha256.Sum256(data)
	same := bytes.Equal(end.GetSha256(), sum[:])
	if messages[0].GetOffer().GetXxh64() {
		same = bytes.Equal(end.GetXxh64(), binary.BigEndian.AppendUint64(nil, xxhash.Sum64(data)))
	}
	return data, end.GetSize() == int64(len(data)) && same
}

// shortReader returns at most step+1 bytes per read.
type shortReader struct {
	io.Reader
	step int
}

// Read implements io.Reader.
func (r shortReader) Read(p []byte) (int, error) { return r.Reader.Read(p[:min(len(p), 1+r.step)]) }
