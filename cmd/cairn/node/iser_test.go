package node

import (
	"fmt"
	"net/netip"
	"testing"
)

func TestISERPortalsAreOnRDMAAdapters(t *testing.T) {
	address := netip.MustParseAddr
	two := [][]netip.Addr{{address("10.3.0.1"), address("10.3.0.9"), address("fd00::1")}, {address("10.4.0.1")}}
	for _, test := range []struct {
		name, listen string
		adapters     [][]netip.Addr
		want         string
	}{
		{"wildcard", "0.0.0.0:3261", two, "[10.3.0.1:3261 10.4.0.1:3261]"},
		{"IPv6 wildcard", "[::]:3261", two, "[[fd00::1]:3261]"},
		{"second address", "10.3.0.9:3261", two, "[10.3.0.9:3261]"},
		{"address of another interface", "10.5.0.1:3261", two, "[]"},
		{"no adapter", "0.0.0.0:3261", nil, "[]"},
	} {
		t.Run(test.name, func(t *testing.T) {
			got, err := findRDMAPortals([]netip.AddrPort{netip.MustParseAddrPort(test.listen)}, test.adapters)
			if fmt.Sprint(got) != test.want || (err == nil) != (len(got) > 0) {
				t.Errorf("got %v, %v; want %s", got, err, test.want)
			}
		})
	}
}
