package sim

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
)

// magic begins every stream.
const magic = "sim zfs stream 1\n"

// recordSize is the number of bytes that zfs reads before it validates a stream.
const recordSize = 312

// chunkSize is the unit in which a stream is checksummed, and retained after an interruption.
const chunkSize = 64 << 10

// header describes a stream. The body is always the snapshot's complete packed tree, even in an
// incremental stream.
type header struct {
	Name      string // full name of the snapshot at the sender
	To, From  uint64 // GUIDs of the snapshot and its base; From is 0 for a full stream
	Creation  int64
	Offset    int // position in the body at which a resumed stream continues
	Size      int // length of the complete body
	WithProps bool
	Props     [][2]string // properties of the file system, if WithProps is set
	SnapProps [][2]string // properties of the snapshot, if WithProps is set
	Raw       *rawKey     // encryption parameters of a raw stream, or nil
	Embedded  bool        // whether the stream may contain embedded blocks, which encrypted file systems reject
}

// rawKey holds the encryption parameters that a raw stream carries.
type rawKey struct{ Cipher, Format, Key string }

// encodeStream returns a stream that contains body from h.Offset on.
func encodeStream(h header, body []byte) ([]byte, error) {
	var head bytes.Buffer
	h.Size = len(body)
	if err := gob.NewEncoder(&head).Encode(h); err != nil {
		return nil, err
	}
	out := bytes.NewBufferString(magic)
	writeChunk(out, head.Bytes())
	for rest := body[min(h.Offset, len(body)):]; len(rest) > 0; {
		n := min(chunkSize, len(rest))
		writeChunk(out, rest[:n])
		rest = rest[n:]
	}
	return out.Bytes(), nil
}

func writeChunk(out *bytes.Buffer, data []byte) {
	// Writes to a buffer cannot fail.
	_ = binary.Write(out, binary.BigEndian, [2]uint32{uint32(len(data)), crc32.ChecksumIEEE(data)})
	out.Write(data)
}

// streamFault classifies the defect of a stream, if any.
type streamFault int

const (
	intact streamFault = iota
	badMagic
	truncated
	damaged
)

// decodeStream returns the header and the intact prefix of the body. If the header is unreadable,
// it returns only the fault.
func decodeStream(stream []byte) (*header, []byte, streamFault) {
	rest, ok := bytes.CutPrefix(stream, []byte(magic))
	if !ok {
		if len(stream) < recordSize {
			return nil, nil, truncated
		}
		return nil, nil, badMagic
	}
	head, rest, bad := readChunk(rest)
	if bad != intact {
		return nil, nil, bad
	}
	h := &header{}
	if err := gob.NewDecoder(bytes.NewReader(head)).Decode(h); err != nil {
		return nil, nil, badMagic
	}
	var body []byte
	for h.Offset+len(body) < h.Size {
		var part []byte
		if part, rest, bad = readChunk(rest); bad != intact {
			return h, body, bad
		}
		body = append(body, part...)
	}
	return h, body, intact
}

func readChunk(s []byte) (data, rest []byte, bad streamFault) {
	if len(s) < 8 {
		return nil, nil, truncated
	}
	n, sum := binary.BigEndian.Uint32(s), binary.BigEndian.Uint32(s[4:])
	switch s = s[8:]; {
	case n > 64<<20:
		return nil, nil, damaged
	case uint32(len(s)) < n:
		return nil, nil, truncated
	case crc32.ChecksumIEEE(s[:n]) != sum:
		return nil, nil, damaged
	}
	return s[:n], s[n:], intact
}

func encodeStreamBody(nodes []node) ([]byte, error) {
	var body bytes.Buffer
	err := gob.NewEncoder(&body).Encode(nodes)
	return body.Bytes(), err
}

func decodeStreamBody(body []byte) (nodes []node, err error) {
	err = gob.NewDecoder(bytes.NewReader(body)).Decode(&nodes)
	return nodes, err
}

// partialReceive is the state that an interrupted receive retains.
type partialReceive struct {
	header
	after *snapshot // newest snapshot when the stream started
	body  []byte
}

// resumeToken returns a token in the same format as those of zfs, or "-" if there is nothing to
// resume.
func (d *dataset) resumeToken() string {
	if d.partial == nil {
		return "-"
	}
	p := d.partial
	packed := fmt.Sprintf("%016x%016x%016x%s", p.To, p.From, len(p.body), p.Name)
	if p.Raw != nil {
		packed += "\x00raw"
	}
	return fmt.Sprintf("1-%010x-%x-%x", crc32.ChecksumIEEE([]byte(packed)), len(packed), packed)
}

// parseResumeToken is the inverse of resumeToken.
func parseResumeToken(token string) (_ header, at int, err error) {
	parts := strings.Split(token, "-")
	if len(parts) != 4 || parts[0] != "1" {
		return header{}, 0, newResumeError("resume token is corrupt (invalid format)")
	}
	packed, err := hex.DecodeString(parts[3])
	if err != nil || fmt.Sprintf("%010x", crc32.ChecksumIEEE(packed)) != parts[1] {
		return header{}, 0, newResumeError("resume token is corrupt (incorrect checksum)")
	}
	var numbers [3]uint64
	// No length check is needed: the valid checksum shows that the resumeToken method wrote the
	// token.
	for i := range numbers {
		if numbers[i], err = strconv.ParseUint(string(packed[16*i:16*i+16]), 16, 64); err != nil {
			return header{}, 0, err
		}
	}
	h := header{To: numbers[0], From: numbers[1]}
	if name, _, raw := strings.Cut(string(packed[48:]), "\x00"); raw {
		h.Name, h.Raw = name, &rawKey{}
	} else {
		h.Name = name
	}
	return h, int(numbers[2]), nil
}
