package packed

import (
	"encoding/binary"
	"strings"
)

// Only UUIDs in canonical form, such as 0190f3c2-7e7a-7b3e-9a54-000000000001, are packed, so that
// unpacking restores the same text.
const (
	uuidTextLen = 36
	uuidLen     = 16
	firstDash   = 8
)

// findUUID returns the offset and bytes of the first UUID in the text. The offset is -1 if there is
// none.
func findUUID(text string) (at int, id [uuidLen]byte) {
	for ; at+uuidTextLen <= len(text); at++ {
		skip := strings.IndexByte(text[at+firstDash:len(text)-uuidTextLen+firstDash+1], '-')
		if skip < 0 {
			break
		}
		at += skip
		if id, ok := parseLeadingUUID(text[at:]); ok {
			return at, id
		}
	}
	return -1, id
}

// parseLeadingUUID parses the canonical UUID at the start of the text.
func parseLeadingUUID(text string) (id [uuidLen]byte, ok bool) {
	if len(text) < uuidTextLen || text[8] != '-' || text[13] != '-' || text[18] != '-' || text[23] != '-' {
		return id, false
	}
	be, t := binary.BigEndian, []byte(text[:uuidTextLen])
	a, b := be.Uint64(t), uint64(be.Uint32(t[9:]))<<32|uint64(be.Uint32(t[14:]))
	c, d := uint64(be.Uint32(t[19:]))<<32|uint64(be.Uint32(t[24:])), be.Uint64(t[28:])
	w, x, y, z := fromHex(a), fromHex(b), fromHex(c), fromHex(d)
	be.PutUint64(id[:], uint64(w)<<32|uint64(x))
	be.PutUint64(id[8:], uint64(y)<<32|uint64(z))
	return id, toHex(w) == a && toHex(x) == b && toHex(y) == c && toHex(z) == d
}

func appendUUID(out []byte, id string) []byte {
	be, raw := binary.BigEndian, []byte(id)
	out = append(out, "00000000-0000-0000-0000-000000000000"...)
	t, b, c := out[len(out)-uuidTextLen:], toHex(be.Uint32(raw[4:])), toHex(be.Uint32(raw[8:]))
	be.PutUint64(t, toHex(be.Uint32(raw)))
	be.PutUint32(t[9:], uint32(b>>32))
	be.PutUint32(t[14:], uint32(b))
	be.PutUint32(t[19:], uint32(c>>32))
	be.PutUint32(t[24:], uint32(c))
	be.PutUint64(t[28:], toHex(be.Uint32(raw[12:])))
	return out
}

// ones has a 1 in each byte. toHex and fromHex use it to process eight digits in parallel.
const ones = 0x0101010101010101

// toHex returns the eight lower-case hex digits of n, one per byte.
func toHex(n uint32) uint64 {
	x := uint64(n)
	x = (x | x<<16) & 0x0000ffff0000ffff
	x = (x | x<<8) & 0x00ff00ff00ff00ff
	x = (x | x<<4) & (0x0f * ones)
	letters := (x + 6*ones) >> 4 & ones
	return x + '0'*ones + letters*('a'-'0'-10)
}

// fromHex is the inverse of toHex. Its result is unspecified for bytes that are not hex digits.
func fromHex(digits uint64) uint32 {
	x := digits&(0x0f*ones) + (digits>>6&ones)*9
	x = (x | x>>4) & 0x00ff00ff00ff00ff
	x = (x | x>>8) & 0x0000ffff0000ffff
	return uint32(x | x>>16)
}
