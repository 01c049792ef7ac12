package ganesha

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

func parseIPRules(text string) (rules []cairn.AccessRule) {
	for i, one := range strings.Split(text, ", ") {
		level, who, _ := strings.Cut(one, " ")
		rules = append(rules, cairn.AccessRule{ID: cairn.RuleID(fmt.Sprint(i)), Kind: cairn.AccessIP, Who: who, Level: cairn.AccessLevel(level), State: cairn.RuleActive})
	}
	return rules
}

func TestRenderClientBlocks(t *testing.T) {
	tests := []struct{ name, rules, want string }{
		{"all addresses", "rw 0.0.0.0/0, ro ::/0", "RW 0.0.0.0/1 128.0.0.0/1, RO ::/1 8000::/1"},
		{"a host", "rw 10.0.0.7, rw fd00::7", "RW 10.0.0.7/32 fd00::7"},
		{"unspecified address is not a wildcard", "rw 0.0.0.0", "RW 0.0.0.0/32"},
		{"IPv4-mapped IPv6 address", "ro ::ffff:10.0.0.7", "RO 10.0.0.7/32"},
		{"rw host in ro network", "ro ::/0, rw fd00::7", "RW fd00::7, RO ::/1 8000::/1"},
		{"ro host in rw network", "rw 10.0.0.0/8, ro 10.0.0.7", "RW 10.0.0.0/8, RO 10.0.0.7/32"},
		{"longest supported prefix", "ro fd00::/99", "RO fd00::/99"},
		{"small network is expanded", "ro fd00::10/126", "RO fd00::10 fd00::11 fd00::12 fd00::13"},
	}
	block := regexp.MustCompile(`\tCLIENT \{ Clients = (.*); Access_Type = (.*); \}\n`)
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			text, err := renderClientBlocks(parseIPRules(tt.rules), false)
			var got []string
			for _, m := range block.FindAllStringSubmatch(text, -1) {
				got = append(got, m[2]+" "+strings.ReplaceAll(m[1], ", ", " "))
			}
			if err != nil || strings.Join(got, ", ") != tt.want {
				t.Errorf("renderClientBlocks() = %q, %v; want %s", got, err, tt.want)
			}
		})
	}
}

// Tokens of a client list in src/config_parsing/conf_lex.l of NFS-Ganesha 4.3 and 6.5. Anything
// else is a syntax error.
var (
	lexerV4  = regexp.MustCompile(`^[0-9]{1,3}(\.[0-9]{1,3}){3}(/[1-9][0-9]?)?$`)
	lexerV6  = regexp.MustCompile(`^[0-9a-f:]*:[0-9a-f:]*(/[1-9][0-9]?)?$`)
	lexerAny = "0.0.0.0"
)

// TestFormatNetwork checks for random networks that the output matches Ganesha's lexer and covers
// exactly the network.
func TestFormatNetwork(t *testing.T) {
	seed := testseed.Get(t)
	random := rand.New(rand.NewPCG(seed, 0))
	for round := range 3000 {
		var raw [16]byte
		for i := range raw {
			// Favor zeros, which IPv6 notation abbreviates.
			raw[i] = byte(random.Uint32() & random.Uint32() & random.Uint32())
		}
		addr := netip.AddrFrom16(raw)
		if round%2 == 0 {
			addr = netip.AddrFrom4([4]byte(raw[:4]))
		}
		network := netip.PrefixFrom(addr, 1+random.IntN(addr.BitLen())).Masked()
		if needsWildcards(network) {
			continue
		}
		list, covered := formatNetwork(network), 0.0
		for _, text := range list {
			if text == lexerAny || !lexerV4.MatchString(text) && !lexerV6.MatchString(text) {
				t.Fatalf("seed %d: formatNetwork(%s) contains %q, which Ganesha cannot parse", seed, network, text)
			}
			part, err := cairn.ParseClient(text)
			if err != nil || !network.Contains(part.Addr()) || part.Bits() < network.Bits() {
				t.Fatalf("seed %d: %s has %q, %v", seed, network, text, err)
			}
			covered += 1 / float64(uint64(1)<<(part.Bits()-network.Bits()))
		}
		if covered != 1 {
			t.Fatalf("seed %d: formatNetwork(%s) = %q, which covers %g of the network", seed, network, list, covered)
		}
	}
}
