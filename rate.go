package cairn

import (
	"cmp"
	"fmt"
	"strconv"
)

// Rate is the per-second I/O limit of a volume, shared by all of its clients. 0 means no limit.
type Rate struct {
	Operations int64
	Bytes      int64
}

// The extra specs that set a volume type's rate limits. The names match Cinder's.
const (
	SpecOperations = "total_iops_sec"
	SpecBytes      = "total_bytes_sec"
)

// SpecConsumer is the extra spec that selects where rate limits are enforced, as in Cinder's QoS
// specs.
const (
	SpecConsumer     = "consumer"
	ConsumerBackEnd  = "back-end"  // The server enforces the limits. This is the default.
	ConsumerFrontEnd = "front-end" // Each host receives the limits and enforces them.
)

// ParseRate parses the rate limits in a type's extra specs.
func ParseRate(specs map[string]string) (r Rate, err error) {
	if text, ok := specs[SpecOperations]; ok {
		if r.Operations, err = strconv.ParseInt(text, 10, 64); err != nil || r.Operations <= 0 {
			return Rate{}, fmt.Errorf("extra spec %s: %q: want a number of operations per second, such as 500: %w", SpecOperations, text, ErrInvalid)
		}
	}
	if text, ok := specs[SpecBytes]; ok {
		if r.Bytes, err = ParseSize(text); err != nil {
			return Rate{}, fmt.Errorf("extra spec %s: %q: want bytes per second, such as 100MiB: %w", SpecBytes, text, ErrInvalid)
		}
	}
	return r, nil
}

// RateOf returns the limits that consumer must enforce, or the zero Rate if the extra specs select
// the other consumer. The specs must already be validated.
func RateOf(specs map[string]string, consumer string) Rate {
	if cmp.Or(specs[SpecConsumer], ConsumerBackEnd) != consumer {
		return Rate{}
	}
	rate, _ := ParseRate(specs)
	return rate
}
