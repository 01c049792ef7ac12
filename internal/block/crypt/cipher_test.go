package crypt

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newRand(t testing.TB) *rand.Rand { return rand.New(rand.NewPCG(testseed.Get(t), 0)) }

func randomBytes(rng *rand.Rand, n int) []byte {
	p := make([]byte, n)
	for i := range p {
		p[i] = byte(rng.Uint32())
	}
	return p
}

func newTestCipher(t testing.TB, rng *rand.Rand) *Cipher {
	c, err := NewCipher(randomBytes(rng, KeySize))
	must(t, err)
	return c
}

// implementations returns all that this processor can run. The first is that of x/crypto.
func implementations(t testing.TB, key []byte) []*Cipher {
	portable, err := newPortable(key)
	must(t, err)
	return append([]*Cipher{portable}, newAccelerated(key)...)
}

func TestVectorOfIEEE1619(t *testing.T) {
	key, err := hex.DecodeString("2718281828459045235360287471352662497757247093699959574966967627" +
		"3141592653589793238462643383279502884197169399375105820974944592")
	must(t, err)
	text, err := os.ReadFile("testdata/ieee1619-vector10.hex")
	must(t, err)
	plain := make([]byte, SectorSize)
	for i := range plain {
		plain[i] = byte(i)
	}
	for i, c := range implementations(t, key) {
		got := make([]byte, SectorSize)
		c.Encrypt(got, plain, 0xff*SectorSize)
		if hex.EncodeToString(got) != strings.Join(strings.Fields(string(text)), "") {
			t.Errorf("implementation %d encrypts to %x", i, got)
		}
		if c.Decrypt(got, 0xff*SectorSize); !bytes.Equal(got, plain) {
			t.Errorf("implementation %d decrypts to %x", i, got)
		}
	}
}

func TestImplementationsAgree(t *testing.T) {
	rng := newRand(t)
	for range 100 {
		all := implementations(t, randomBytes(rng, KeySize))
		plain := randomBytes(rng, (1+rng.IntN(3*maxRun/SectorSize))*SectorSize)
		// The numbers of the sectors cross 32 bits, or are as large as they can be.
		offset := []int64{0, 1<<32 - 2, rng.Int64N(1 << 40), math.MaxInt64/SectorSize - 1000}[rng.IntN(4)] * SectorSize
		want := make([]byte, len(plain))
		all[0].encrypt(want, plain, uint64(offset/SectorSize))
		for i, c := range all {
			// The margins detect a write outside the buffer, and misalign it.
			margin := 1 + rng.IntN(64)
			padded := make([]byte, len(plain)+2*margin)
			got := padded[margin:][:len(plain)]
			if c.Encrypt(got, plain, offset); !bytes.Equal(padded, slices.Concat(make([]byte, margin), want, make([]byte, margin))) {
				t.Fatalf("implementation %d encrypts %d bytes at %d differently", i, len(plain), offset)
			}
			if c.Decrypt(got, offset); !bytes.Equal(got, plain) {
				t.Fatalf("implementation %d does not decrypt %d bytes at %d", i, len(plain), offset)
			}
			if c.Encrypt(got, got, offset); !bytes.Equal(got, want) {
				t.Fatalf("implementation %d does not encrypt %d bytes at %d in place", i, len(plain), offset)
			}
		}
	}
}

func TestOnlySectorsOfZerosAreHoles(t *testing.T) {
	c := newTestCipher(t, newRand(t))
	stored := make([]byte, 3*SectorSize)
	stored[2*SectorSize-1] = 1
	got := slices.Clone(stored)
	c.Decrypt(got, 0)
	c.Encrypt(got[SectorSize:], got[SectorSize:2*SectorSize], SectorSize)
	if !bytes.Equal(got, stored) {
		t.Errorf("a hole was decrypted, or a sector that starts with zeros was not: %x", got)
	}
}

func TestBadKeysAreRejected(t *testing.T) {
	for name, key := range map[string][]byte{
		"missing":      nil,
		"short":        randomBytes(newRand(t), KeySize/2),
		"zeros":        make([]byte, KeySize),
		"equal halves": bytes.Repeat(randomBytes(newRand(t), KeySize/2), 2),
	} {
		if _, err := NewCipher(key); !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("%s: got %v, want ErrInvalid", name, err)
		}
	}
}

func BenchmarkCipher(b *testing.B) {
	for i, c := range implementations(b, randomBytes(newRand(b), KeySize)) {
		b.Run(fmt.Sprint("implementation=", i), func(b *testing.B) {
			p := randomBytes(newRand(b), 1<<20)
			b.SetBytes(2 * int64(len(p)))
			for b.Loop() {
				c.Encrypt(p, p, 0)
				c.Decrypt(p, 0)
			}
		})
	}
}
