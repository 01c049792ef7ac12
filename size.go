package cairn

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// MaxSize is the maximum size of a share: 1 EiB. Sums of sizes can exceed it, and are checked for
// overflow.
const MaxSize int64 = 1 << 60

// sizeUnits lists the unit prefixes, largest first, with their binary (GiB) and decimal (GB)
// factors.
var sizeUnits = []struct {
	letter  string
	binary  float64
	decimal float64
}{
	{"E", 1 << 60, 1e18}, {"P", 1 << 50, 1e15}, {"T", 1 << 40, 1e12}, {"G", 1 << 30, 1e9}, {"M", 1 << 20, 1e6}, {"K", 1 << 10, 1e3},
}

// ParseSize parses a size such as "10GiB", "1.5TiB" or a plain number of bytes, ignoring case.
// "10G" and "10Gi" mean 10GiB, the form that FormatSize prints. "10GB" means 10 * 1000^3 bytes.
func ParseSize(text string) (int64, error) {
	end := strings.LastIndexAny(text, "0123456789.") + 1
	number := strings.TrimSpace(text[:end])
	factor, known := unitFactor(strings.TrimSpace(text[end:]))
	if n, err := strconv.ParseInt(number, 10, 64); err == nil && known && factor == 1 {
		return n, CheckSize(n)
	}
	value, err := strconv.ParseFloat(number, 64)
	if err != nil || !known || math.IsNaN(value) || strings.ContainsAny(number, "xXpP_") {
		return 0, fmt.Errorf("size %q: want a number with KiB, MiB, GiB, TiB or PiB, such as 10GiB: %w", text, ErrInvalid)
	}
	if bytes := value * factor; bytes > float64(MaxSize) {
		return 0, fmt.Errorf("size %q: more than the largest share, %s: %w", text, FormatSize(MaxSize), ErrInvalid)
	}
	n := int64(value * factor)
	return n, CheckSize(n)
}

// unitFactor returns the number of bytes in a unit, and reports whether the unit is known.
func unitFactor(unit string) (factor float64, known bool) {
	unit = strings.ToUpper(unit)
	if unit == "" || unit == "B" {
		return 1, true
	}
	for _, u := range sizeUnits {
		switch unit {
		case u.letter, u.letter + "I", u.letter + "IB":
			return u.binary, true
		case u.letter + "B":
			return u.decimal, true
		}
	}
	return 0, false
}

// CheckSize returns ErrInvalid unless n is between 1 and MaxSize.
func CheckSize(n int64) error {
	if n <= 0 {
		return fmt.Errorf("size %d: must be more than 0 bytes: %w", n, ErrInvalid)
	}
	if n > MaxSize {
		return fmt.Errorf("size %s: more than the largest share, %s: %w", FormatSize(n), FormatSize(MaxSize), ErrInvalid)
	}
	return nil
}

// FormatSize formats a byte count with an IEC unit. It prints an integer if the count is a multiple
// of the unit, and two decimal places otherwise.
func FormatSize(n int64) string {
	magnitude := math.Abs(float64(n))
	for _, unit := range sizeUnits {
		if magnitude < unit.binary {
			continue
		}
		if n%int64(unit.binary) == 0 {
			return strconv.FormatInt(n/int64(unit.binary), 10) + unit.letter + "iB"
		}
		return strconv.FormatFloat(float64(n)/unit.binary, 'f', 2, 64) + unit.letter + "iB"
	}
	return strconv.FormatInt(n, 10) + "B"
}
