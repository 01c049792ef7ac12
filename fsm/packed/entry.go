package packed

import (
	"bytes"
	"encoding/binary"
)

// Entry is a key with its value. Equal pairs make equal entries, and "" is none.
//
// It is a sequence of tokens. Each begins with a varint, whose two lowest bits are its kind, and whose other bits are its number.
type Entry string

const (
	literal  = iota // so many bytes follow
	newID           // the 16 bytes of a UUID follow
	sameID          // a UUID whose bytes are at that offset of the entry
	endOfKey        // the value follows

	kindBits = 2
)

// Pack returns the entry of a key and a value.
func Pack(key string, value []byte) Entry {
	var room [512]byte
	return Entry(appendText(appendToken(appendText(room[:0], key), endOfKey, 0), text(value)))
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

func appendText(out []byte, text string) []byte {
	for {
		at, id := findID(text)
		if at < 0 {
			return appendLiteral(out, text)
		}
		out, text = appendLiteral(out, text[:at]), text[at+idText:]
		if earlier := bytes.Index(out, id[:]); earlier >= 0 {
			out = appendToken(out, sameID, earlier)
		} else {
			out = append(appendToken(out, newID, 0), id[:]...)
		}
	}
}

// KeyRoom is a size for buffers on the stack that most keys fit into.
const KeyRoom = 192

// AppendKey appends the key to out.
func (e Entry) AppendKey(out []byte) []byte {
	out, _ = e.unpack(out, 0)
	return out
}

// Key returns the key.
func (e Entry) Key() string { return string(e.AppendKey(make([]byte, 0, KeyRoom))) }

// Unpack appends the key and the value to buf, and returns the two.
func (e Entry) Unpack(buf []byte) (key, value []byte) {
	key, at := e.unpack(buf, 0)
	both, _ := e.unpack(key, at)
	return both[len(buf):len(key)], both[len(key):]
}

// unpack appends the text from an offset to the end of the key or of the entry, and returns the offset after it.
func (e Entry) unpack(out []byte, at int) ([]byte, int) {
	for at < len(e) {
		var token int
		token, at = varint(string(e), at)
		switch number := token >> kindBits; token & (1<<kindBits - 1) {
		case literal:
			out, at = append(out, e[at:at+number]...), at+number
		case newID:
			out, at = appendID(out, string(e[at:at+idBytes])), at+idBytes
		case sameID:
			out = appendID(out, string(e[number:number+idBytes]))
		case endOfKey:
			return out, at
		}
	}
	return out, at
}

// varint reads what binary.AppendUvarint wrote at an offset, and returns the offset after it.
func varint(s string, at int) (n, next int) {
	for shift := 0; ; shift += 7 {
		b := s[at]
		n, at = n|int(b&0x7f)<<shift, at+1
		if b < 0x80 {
			return n, at
		}
	}
}
