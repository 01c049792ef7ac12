package packed

import (
	"bytes"
	"encoding/binary"
)

// Entry is an encoded key-value pair. Equal pairs have equal entries, and "" means no entry.
//
// An entry is a sequence of tokens. Each token starts with a varint whose two lowest bits are the
// token's kind, and whose other bits are its argument.
type Entry string

const (
	literal  = iota // token for literal bytes, which follow it; its argument is their number
	newID           // token for a UUID, whose 16 bytes follow it
	sameID          // token for a repeated UUID; its argument is the offset of the earlier bytes
	endOfKey        // token that separates the key from the value

	kindBits = 2
)

// Pack encodes a key and a value as an entry.
func Pack(key string, value []byte) Entry {
	var buf [512]byte
	return Entry(appendPacked(appendToken(appendPacked(buf[:0], key), endOfKey, 0), unsafeString(value)))
}

func appendToken(out []byte, kind, number int) []byte {
	return binary.AppendUvarint(out, uint64(number<<kindBits|kind))
}

func appendLiteral(out []byte, text string) []byte {
	if len(text) == 0 {
		return out
	}
	return append(appendToken(out, literal, len(text)), text...)
}

func appendPacked(out []byte, text string) []byte {
	for {
		at, id := findUUID(text)
		if at < 0 {
			return appendLiteral(out, text)
		}
		out, text = appendLiteral(out, text[:at]), text[at+uuidTextLen:]
		if earlier := bytes.Index(out, id[:]); earlier >= 0 {
			out = appendToken(out, sameID, earlier)
		} else {
			out = append(appendToken(out, newID, 0), id[:]...)
		}
	}
}

// KeyRoom is a size for stack buffers that fits most keys.
const KeyRoom = 192

// AppendKey appends the entry's key to out.
func (e Entry) AppendKey(out []byte) []byte {
	out, _ = e.appendDecoded(out, 0)
	return out
}

// Key returns the entry's key.
func (e Entry) Key() string { return string(e.AppendKey(make([]byte, 0, KeyRoom))) }

// Unpack appends the entry's key and value to buf, and returns them as separate slices.
func (e Entry) Unpack(buf []byte) (key, value []byte) {
	key, at := e.appendDecoded(buf, 0)
	both, _ := e.appendDecoded(key, at)
	return both[len(buf):len(key)], both[len(key):]
}

// appendDecoded decodes tokens and appends the text to out. It starts at the offset "at" and stops
// at the end of the key or of the entry. It also returns the next offset.
func (e Entry) appendDecoded(out []byte, at int) ([]byte, int) {
	for at < len(e) {
		var token int
		token, at = readUvarint(string(e), at)
		switch number := token >> kindBits; token & (1<<kindBits - 1) {
		case literal:
			out, at = append(out, e[at:at+number]...), at+number
		case newID:
			out, at = appendUUID(out, string(e[at:at+uuidLen])), at+uuidLen
		case sameID:
			out = appendUUID(out, string(e[number:number+uuidLen]))
		case endOfKey:
			return out, at
		}
	}
	return out, at
}

// readUvarint decodes the unsigned varint at offset at, and returns it with the next offset.
func readUvarint(s string, at int) (n, next int) {
	for shift := 0; ; shift += 7 {
		b := s[at]
		n, at = n|int(b&0x7f)<<shift, at+1
		if b < 0x80 {
			return n, at
		}
	}
}
