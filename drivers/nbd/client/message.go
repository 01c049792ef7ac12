package client

import (
	"encoding/binary"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// Header sizes in bytes, without payloads.
const (
	RequestSize = 28
	ReplySize   = 16
)

// Commands that a client sends.
const (
	Read        uint16 = 0
	Write       uint16 = 1
	Disconnect  uint16 = 2
	Flush       uint16 = 3
	Trim        uint16 = 4
	WriteZeroes uint16 = 6
	// Resume is Cairn's own command. Its offset is a random ID of the client, which is not 0. The
	// server closes the other connections that have sent this ID, and waits for their requests.
	Resume uint16 = 0x4341
)

// FlagFUA makes a change durable before it is acknowledged.
const FlagFUA uint16 = 1

// Request is an NBD request header, without the payload of a write.
type Request struct {
	Flags, Command uint16
	Cookie         uint64 // request ID, echoed in the reply
	Offset         uint64
	Length         uint32
}

// Append appends the request's wire encoding to b.
func (q Request) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, magicRequest)
	b = binary.BigEndian.AppendUint16(b, q.Flags)
	b = binary.BigEndian.AppendUint16(b, q.Command)
	b = binary.BigEndian.AppendUint64(b, q.Cookie)
	b = binary.BigEndian.AppendUint64(b, q.Offset)
	return binary.BigEndian.AppendUint32(b, q.Length)
}

// ParseRequest decodes a request from the first RequestSize bytes of b.
func ParseRequest(b []byte) (Request, error) {
	if binary.BigEndian.Uint32(b) != magicRequest {
		return Request{}, fmt.Errorf("invalid request magic: %w", cairn.ErrInvalid)
	}
	return Request{
		Flags: binary.BigEndian.Uint16(b[4:]), Command: binary.BigEndian.Uint16(b[6:]),
		Cookie: binary.BigEndian.Uint64(b[8:]), Offset: binary.BigEndian.Uint64(b[16:]), Length: binary.BigEndian.Uint32(b[24:]),
	}, nil
}

// Reply is the header of an NBD simple reply. The data of a successful read follows it.
type Reply struct {
	Error  uint32 // 0 is success
	Cookie uint64
}

// Append appends the reply's wire encoding to b.
func (p Reply) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, magicSimple)
	b = binary.BigEndian.AppendUint32(b, p.Error)
	return binary.BigEndian.AppendUint64(b, p.Cookie)
}

// ParseReply decodes a reply from the first ReplySize bytes of b.
func ParseReply(b []byte) (Reply, error) {
	if binary.BigEndian.Uint32(b) != magicSimple {
		return Reply{}, fmt.Errorf("invalid reply magic: %w", cairn.ErrInvalid)
	}
	return Reply{Error: binary.BigEndian.Uint32(b[4:]), Cookie: binary.BigEndian.Uint64(b[8:])}, nil
}
