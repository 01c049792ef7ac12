package cairn

import (
	"errors"
	"math"
	"testing"
)

func TestParseSize(t *testing.T) {
	for text, want := range map[string]int64{
		"1": 1, "512": 512, "1B": 1, "1K": 1 << 10, "1KiB": 1 << 10, "10GiB": 10 << 30, "10G": 10 << 30, "1.5TiB": 3 << 39,
		"0.5K": 512, " 2 MiB ": 2 << 20, "10g": 10 << 30, "1Gi": 1 << 30, "10gib": 10 << 30, "10GB": 10e9, "1.5tb": 1.5e12, "2kB": 2000, "8b": 8, "1e6": 1e6, "1EiB": 1 << 60, "1024PiB": 1 << 60, "1152921504606846976": 1 << 60, "9007199254740993": 9007199254740993,
	} {
		if got, err := ParseSize(text); err != nil || got != want {
			t.Errorf("%q: %d, %v, want %d", text, got, err, want)
		}
	}
	for _, text := range []string{
		"", "GiB", "0", "0GiB", "-1", "-1GiB", "5EiB", "1e30", "NaN", "Inf", "0x10", "1_000", "10GBit", "10iB", "1.5.5G",
		"1152921504606846977", "9223372036854775808", "ten", "1 0G", "0.1B", "G10", "10 G B",
	} {
		if got, err := ParseSize(text); !errors.Is(err, ErrInvalid) {
			t.Errorf("%q: %d, %v, want %v", text, got, err, ErrInvalid)
		}
	}
}

func TestFormatSize(t *testing.T) {
	for n, want := range map[int64]string{
		0: "0B", 1: "1B", 1023: "1023B", 1024: "1KiB", 1536: "1.50KiB", 10 << 30: "10GiB", 3 << 39: "1.50TiB", MaxSize: "1EiB",
		-1024: "-1KiB", math.MaxInt64: "8.00EiB", math.MinInt64: "-8EiB",
	} {
		if got := FormatSize(n); got != want {
			t.Errorf("%d: %q, want %q", n, got, want)
		}
	}
	for shift := range 60 { // Sizes that are formatted exactly must round-trip.
		if got, err := ParseSize(FormatSize(1 << shift)); err != nil || got != 1<<shift {
			t.Errorf("2^%d is read back as %d, %v", shift, got, err)
		}
	}
}

func TestCheckSize(t *testing.T) {
	for n, ok := range map[int64]bool{math.MinInt64: false, -1: false, 0: false, 1: true, MaxSize: true, MaxSize + 1: false, math.MaxInt64: false} {
		if err := CheckSize(n); (err == nil) != ok || err != nil && !errors.Is(err, ErrInvalid) {
			t.Errorf("%d: %v", n, err)
		}
	}
}
