package ganesha

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Ganesha matches a wildcard against the text of a client's address, and then against its host
// name. A wildcard has at most 64 characters and cannot contain a colon, so "?" stands for all
// colons but the last. Such a wildcard is exact only within its scope, the /96 network around it.
const (
	scopeLength = 96
	maxScopes   = 16 // Each adds up to 96 networks to the list that Ganesha searches.
	// colonClass matches a colon, and no character of a host name.
	colonClass = "[!--9A-z]"
	digitClass = "[0-9a-f]"
)

func needsWildcards(network netip.Prefix) bool {
	return network.Bits() > maxLength && network.Bits() < minListed
}

// wildcardScopes returns the scopes of the networks that need wildcards. It returns
// cairn.ErrNotSupported if the wildcards would not be exact.
func wildcardScopes(networks []netip.Prefix) (scopes []netip.Prefix, _ error) {
	for _, network := range networks {
		if !needsWildcards(network) {
			continue
		}
		scope, problem := netip.PrefixFrom(network.Addr(), scopeLength).Masked(), ""
		switch {
		case scope.Addr().IsUnspecified() && (network.Bits() < 112 || lowBits(network.Addr()) > 0xffff):
			problem = "in the IPv4-compatible range" // The C library formats these with dots.
		case slices.Contains(scopes, scope):
			continue
		case len(scopes) == maxScopes:
			problem = fmt.Sprintf("in more than %d different /%d networks", maxScopes, scopeLength)
		}
		for _, other := range scopes {
			if isConfusable(scope, other) || isConfusable(other, scope) {
				problem = fmt.Sprintf("in both %s and %s", other, scope)
			}
		}
		if problem != "" {
			return nil, fmt.Errorf("client %s: NFS-Ganesha does not support IPv6 networks of /%d to /%d %s; use one of at most /%d or of at least /%d: %w",
				network, maxLength+1, minListed-1, problem, maxLength, minListed, cairn.ErrNotSupported)
		}
		scopes = append(scopes, scope)
	}
	return scopes, nil
}

// isConfusable reports whether a wildcard in scope a might match an address in scope b.
func isConfusable(a, b netip.Prefix) bool {
	for _, pattern := range textPrefixes(a) {
		for _, text := range append(textPrefixes(b), b.Addr().String()) {
			differs := false
			for i := range min(len(pattern), len(text)) {
				differs = differs || pattern[i] != ':' && pattern[i] != text[i]
			}
			if !differs {
				return true
			}
		}
	}
	return false
}

// textPrefixes returns the texts with which the addresses of a scope start, except for its first
// address. There are two, because a zero in the seventh group can change which zeros are omitted.
func textPrefixes(scope netip.Prefix) []string {
	return []string{
		strings.TrimSuffix(withLowBits(scope.Addr(), 0x10001).String(), "1:1"),
		strings.TrimSuffix(withLowBits(scope.Addr(), 1).String(), "1"),
	}
}

// formatWildcards returns wildcards and single addresses that cover exactly a network. Each
// wildcard frees only the trailing zeros of a group that is not zero, so all of its addresses omit
// the same zeros.
func formatWildcards(network netip.Prefix) (list []string) {
	const digitBits, groupDigits = 4, 4
	hostBits := addressBits - network.Bits()
	for offset := uint32(0); offset < 1<<hostBits; {
		low := lowBits(network.Addr()) + offset
		free := min(bits.TrailingZeros32(low), hostBits) / digitBits
		text := withLowBits(network.Addr(), low).String()
		switch colon := strings.LastIndexByte(text, ':'); {
		case free == 0 || low == 0 || free < groupDigits && uint16(low) == 0:
			free = 0
		case free >= groupDigits:
			text = strings.ReplaceAll(text[:colon-(free-groupDigits)], ":", "?") + strings.Repeat("?", free-groupDigits) + colonClass + "*"
		default:
			// Only the last digit can be "?". Otherwise fd00::1?? would match fd00::1:2.
			text = strings.ReplaceAll(text[:colon], ":", "?") + colonClass + text[colon+1:len(text)-free] + strings.Repeat(digitClass, free-1) + "?"
		}
		list = append(list, text)
		offset += 1 << (free * digitBits)
	}
	return list
}

func lowBits(addr netip.Addr) uint32 { return binary.BigEndian.Uint32(addr.AsSlice()[scopeLength/8:]) }

func withLowBits(addr netip.Addr, low uint32) netip.Addr {
	raw := addr.As16()
	binary.BigEndian.PutUint32(raw[scopeLength/8:], low)
	return netip.AddrFrom16(raw)
}
