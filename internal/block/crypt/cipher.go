// Package crypt encrypts a synchronous volume above its primary, so that replicas, logs, checksums
// and streams contain only ciphertext. DESIGN.md describes the format.
package crypt

import (
	"crypto/aes"
	"crypto/subtle"
	"encoding/binary"
	"fmt"

	"golang.org/x/crypto/xts"

	"github.com/cairn-storage/cairn"
)

const (
	// KeySize is the length of a key: one AES-256 key for the data, and one for the tweaks.
	KeySize = 64
	// SectorSize is the unit of encryption. The size of an encrypted volume is a multiple of it.
	SectorSize = 512
	// maxRun limits one call of an assembly routine, which the scheduler cannot preempt.
	maxRun = 64 << 10
)

// transform encrypts or decrypts consecutive sectors. dst and src are the same or do not overlap.
type transform func(dst, src []byte, firstSector uint64)

// Cipher is AES-256-XTS with the sector's number as the tweak, which dm-crypt calls
// aes-xts-plain64. It is safe for concurrent use. Printing it does not reveal the key.
type Cipher struct{ encrypt, decrypt transform }

// NewCipher returns the cipher for a key, which it does not retain.
func NewCipher(key []byte) (*Cipher, error) {
	if len(key) != KeySize {
		return nil, fmt.Errorf("volume key: has %d bytes, want %d: %w", len(key), KeySize, cairn.ErrInvalid)
	}
	// XTS requires this. It also rejects a buffer that was never filled.
	if subtle.ConstantTimeCompare(key[:KeySize/2], key[KeySize/2:]) == 1 {
		return nil, fmt.Errorf("volume key: its halves are equal: %w", cairn.ErrInvalid)
	}
	if fast := newAccelerated(key); len(fast) > 0 {
		return fast[0], nil
	}
	return newPortable(key)
}

func newPortable(key []byte) (*Cipher, error) {
	c, err := xts.NewCipher(aes.NewCipher, key)
	if err != nil {
		return nil, fmt.Errorf("volume key: %w", err)
	}
	forSectors := func(one transform) transform {
		return func(dst, src []byte, sector uint64) {
			for i := 0; i < len(src); i, sector = i+SectorSize, sector+1 {
				one(dst[i:i+SectorSize], src[i:i+SectorSize], sector)
			}
		}
	}
	return &Cipher{encrypt: forSectors(c.Encrypt), decrypt: forSectors(c.Decrypt)}, nil
}

// Encrypt encrypts the whole sectors at an offset of a volume. dst and src are the same or do not
// overlap.
func (c *Cipher) Encrypt(dst, src []byte, offset int64) {
	mustBeAligned(src, offset)
	for start := 0; start < len(src); start += maxRun {
		end := min(start+maxRun, len(src))
		c.encrypt(dst[start:end], src[start:end], sectorAt(offset, start))
	}
}

// Decrypt decrypts whole sectors in place. A sector of zeros is a hole, and stays as it is.
func (c *Cipher) Decrypt(p []byte, offset int64) {
	mustBeAligned(p, offset)
	forRuns(len(p), func(i int) bool { return !isZero(p[i:]) }, func(start, end int) {
		c.decrypt(p[start:end], p[start:end], sectorAt(offset, start))
	})
}

// forRuns visits the runs of consecutive sectors that match, in parts of at most maxRun bytes.
func forRuns(length int, matches func(start int) bool, visit func(start, end int)) {
	for start := 0; start < length; {
		end := start
		for end < length && end-start < maxRun && matches(end) {
			end += SectorSize
		}
		if end == start {
			end += SectorSize
		} else {
			visit(start, end)
		}
		start = end
	}
}

// isZero reports whether the first sector of p is zero.
func isZero(p []byte) bool {
	return binary.NativeEndian.Uint64(p) == 0 && [SectorSize]byte(p) == [SectorSize]byte{}
}

func sectorAt(offset int64, index int) uint64 { return uint64(offset+int64(index)) / SectorSize }

func isAligned(p []byte, offset int64) bool { return (offset|int64(len(p)))%SectorSize == 0 }

func mustBeAligned(p []byte, offset int64) {
	if !isAligned(p, offset) {
		panic("crypt: not whole sectors")
	}
}
