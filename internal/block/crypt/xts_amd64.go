//go:build !purego

package crypt

import (
	"encoding/binary"
	"math/bits"

	"golang.org/x/sys/cpu"
)

const rounds = 14

// schedule contains the round keys of AES-256.
type schedule [rounds + 1][4]uint32

// routine processes count sectors, which must be at least one.
type routine func(keys, tweakKeys *schedule, dst, src *byte, count int, firstSector uint64)

//go:noescape
func encryptAESNI(keys, tweakKeys *schedule, dst, src *byte, count int, firstSector uint64)

//go:noescape
func decryptAESNI(keys, tweakKeys *schedule, dst, src *byte, count int, firstSector uint64)

//go:noescape
func encryptVAES(keys, tweakKeys *schedule, dst, src *byte, count int, firstSector uint64)

//go:noescape
func decryptVAES(keys, tweakKeys *schedule, dst, src *byte, count int, firstSector uint64)

// subWord applies the S-box to each byte. A table would leak the key through the cache.
func subWord(w uint32) uint32

//go:noescape
func invMixColumns(key *[4]uint32)

// newAccelerated returns the implementations that this processor supports, the fastest first.
func newAccelerated(key []byte) (ciphers []*Cipher) {
	if !cpu.X86.HasAES {
		return nil
	}
	forward, tweak := expandKey(key[:KeySize/2]), expandKey(key[KeySize/2:])
	backward := forward.invert()
	bind := func(run routine, keys *schedule) transform {
		return func(dst, src []byte, firstSector uint64) {
			_ = dst[len(src)-1]
			run(keys, tweak, &dst[0], &src[0], len(src)/SectorSize, firstSector)
		}
	}
	if x := &cpu.X86; x.HasAVX512VAES && x.HasAVX512VPCLMULQDQ && x.HasAVX512BW && x.HasAVX512VL {
		ciphers = append(ciphers, &Cipher{bind(encryptVAES, forward), bind(decryptVAES, backward)})
	}
	return append(ciphers, &Cipher{bind(encryptAESNI, forward), bind(decryptAESNI, backward)})
}

// expandKey is KeyExpansion of FIPS 197, with little-endian words.
func expandKey(key []byte) *schedule {
	s := new(schedule)
	word := func(i int) *uint32 { return &s[i/4][i%4] }
	for i := range 8 {
		*word(i) = binary.LittleEndian.Uint32(key[4*i:])
	}
	for i := 8; i < 4*len(s); i++ {
		w := *word(i - 1)
		switch i % 8 {
		case 0:
			w = bits.RotateLeft32(subWord(w), -8) ^ 1<<(i/8-1)
		case 4:
			w = subWord(w)
		}
		*word(i) = *word(i - 8) ^ w
	}
	return s
}

// invert returns the round keys of the equivalent inverse cipher.
func (s *schedule) invert() *schedule {
	inverse := new(schedule)
	for i := range s {
		if inverse[i] = s[rounds-i]; i > 0 && i < rounds {
			invMixColumns(&inverse[i])
		}
	}
	return inverse
}
