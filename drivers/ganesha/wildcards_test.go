package ganesha

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

func TestWildcardLimits(t *testing.T) {
	scopes := func(n int) string {
		rules := make([]string, n)
		for i := range rules {
			rules[i] = fmt.Sprintf("rw fd00:%x::/112", 0x100+i)
		}
		return strings.Join(rules, ", ")
	}
	for _, tt := range []struct {
		name, rules string
		want        error
	}{
		{"one scope", "rw fd00::/112, ro fd00::/100, rw fd00::5:200/119", nil},
		{"most scopes", scopes(maxScopes), nil},
		{"too many scopes", scopes(maxScopes + 1), cairn.ErrNotSupported},
		{"scopes with similar texts", "rw fd00::5:0/112, ro fd00::5:1:0/112", cairn.ErrNotSupported},
		{"dotted addresses", "rw ::/112, ro ::1:0/112", cairn.ErrNotSupported},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if _, err := renderClientBlocks(parseIPRules(tt.rules), false); !errors.Is(err, tt.want) {
				t.Errorf("renderClientBlocks() = %v, want %v", err, tt.want)
			}
		})
	}
}

// clientEntry is an entry of Ganesha's client list.
type clientEntry struct {
	access, wildcard string
	network          netip.Prefix
}

var (
	blockPattern  = regexp.MustCompile(`Clients = (.*); Access_Type = (.*);`)
	lexerWildcard = regexp.MustCompile(`^([\w.-]*(\[!?[\w.-]+\]|\*|\?))+[\w.-]*$`)
)

func parseClientList(t *testing.T, config string) (list []clientEntry) {
	t.Helper()
	for _, m := range blockPattern.FindAllStringSubmatch(config, -1) {
		for text := range strings.SplitSeq(m[1], ", ") {
			entry := clientEntry{access: m[2]}
			switch network, err := cairn.ParseClient(text); {
			case err == nil && (lexerV4.MatchString(text) || lexerV6.MatchString(text)):
				entry.network = network
			case len(text) <= 64 && lexerWildcard.MatchString(text):
				entry.wildcard = strings.Replace(text, "[!-", `[^\-`, 1) // the syntax of path.Match
			default:
				t.Fatalf("Ganesha cannot parse %q", text)
			}
			list = append(list, entry)
		}
	}
	return list
}

// matchClient follows client_match in Ganesha's source.
func matchClient(list []clientEntry, addr netip.Addr, hostName string) (access string, looksUpName bool) {
	text := addr.String()
	for _, e := range list {
		matches := e.network.Contains(addr)
		if e.wildcard != "" {
			byAddress, _ := path.Match(e.wildcard, text)
			byName, _ := path.Match(e.wildcard, hostName)
			matches, looksUpName = byAddress || byName, looksUpName || !byAddress
		}
		if matches {
			return e.access, looksUpName
		}
	}
	return "NONE", looksUpName
}

// TestWildcardsMatchExactly compares the access of clients with the rules. Its addresses have few
// different digits and many zeros, so that their texts resemble each other.
func TestWildcardsMatchExactly(t *testing.T) {
	seed := testseed.Get(t)
	random := rand.New(rand.NewPCG(seed, 0))
	groups := []uint16{0, 0, 0, 0, 1, 1, 0x10, 0x11, 0x101, 0x1ff, 0x200, 0x1000, 0x1111, 0xfffe}
	// vary replaces the groups of an address, starting at one of them.
	vary := func(addr netip.Addr, from int) netip.Addr {
		raw := addr.As16()
		for i := from; i < 8; i++ {
			group := groups[random.IntN(len(groups))]
			raw[2*i], raw[2*i+1] = byte(group>>8), byte(group)
		}
		return netip.AddrFrom16(raw)
	}
	const rounds = 200
	accepted := 0
	for range rounds {
		base := vary(netip.IPv6Unspecified(), 0)
		var networks []netip.Prefix
		var texts []string
		for _, length := range []int{100 + random.IntN(20), 100 + random.IntN(20), 80 + random.IntN(49)} {
			networks = append(networks, netip.PrefixFrom(vary(base, 3+random.IntN(5)), length).Masked())
			texts = append(texts, []string{"rw ", "ro "}[random.IntN(2)]+networks[len(networks)-1].String())
		}
		rules := parseIPRules(strings.Join(texts, ", "))
		config, err := renderClientBlocks(rules, false)
		if err != nil {
			continue
		}
		accepted++
		list := parseClientList(t, config)
		clients := []netip.Addr{netip.MustParseAddr("10.0.0.1")}
		for range 100 {
			clients = append(clients, vary(networks[random.IntN(len(networks))].Addr(), 4+random.IntN(4)))
		}
		for _, client := range clients {
			want, isInScope := "NONE", false
			for i, network := range networks {
				if network.Contains(client) && want != "RW" {
					want = strings.ToUpper(string(rules[i].Level))
				}
				isInScope = isInScope || netip.PrefixFrom(network.Addr(), scopeLength).Contains(client)
			}
			// The client's reverse DNS claims a name that resembles an admitted address.
			hostName := strings.ReplaceAll(vary(networks[0].Addr(), 7).String(), ":", []string{".", "-", "_", "G"}[random.IntN(4)])
			if got, looksUpName := matchClient(list, client, hostName); got != want || looksUpName && !isInScope {
				t.Fatalf("seed %d: %v: %s has %s, want %s; name looked up: %t\n%s", seed, texts, client, got, want, looksUpName, config)
			}
		}
	}
	if accepted < rounds/2 {
		t.Errorf("seed %d: only %d of %d rule sets were accepted", seed, accepted, rounds)
	}
}
