package cairn

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"unicode/utf8"
)

// MaxNameLength is the maximum length of a resource name in bytes. It equals the limit for a file
// name.
const MaxNameLength = 255

// CheckName rejects names that would be ambiguous in a path, a table or a log line. kind, such as
// "share", is the resource kind for the error message.
func CheckName(kind, name string) error {
	truncated := name
	if len(truncated) > 40 {
		truncated = truncated[:40] + "…"
	}
	switch {
	case name == "":
		return fmt.Errorf("%s name: must not be empty: %w", kind, ErrInvalid)
	case len(name) > MaxNameLength:
		return fmt.Errorf("%s name %s: has %d bytes, at most %d are allowed: %w", kind, strconv.Quote(truncated), len(name), MaxNameLength, ErrInvalid)
	case name == "." || name == "..":
		return fmt.Errorf("%s name %q: has a special meaning in paths: %w", kind, name, ErrInvalid)
	case !utf8.ValidString(name):
		return fmt.Errorf("%s name %s: is not valid UTF-8: %w", kind, strconv.Quote(truncated), ErrInvalid)
	}
	for i, r := range name {
		isAlphanumeric := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9'
		if isAlphanumeric || i > 0 && (r == '-' || r == '_' || r == '.') {
			continue
		}
		return fmt.Errorf("%s name %s: character %s is not allowed; use letters, digits, and after the first also - _ . : %w",
			kind, strconv.Quote(truncated), strconv.QuoteRune(r), ErrInvalid)
	}
	return nil
}

// CheckObjectName is like CheckName, but for objects that were named outside of Cairn. It also
// allows colons, which other tools use in snapshot names.
func CheckObjectName(kind, name string) error {
	return CheckName(kind, strings.ReplaceAll(name, ":", "-"))
}

// ParseClient parses the Who field of an IP access rule, which is an address or a CIDR without host
// bits, and returns the canonical prefix.
func ParseClient(who string) (netip.Prefix, error) {
	if addr, err := netip.ParseAddr(who); err == nil && addr.Zone() == "" {
		addr = addr.Unmap()
		return netip.PrefixFrom(addr, addr.BitLen()), nil
	}
	prefix, err := netip.ParsePrefix(who)
	if err != nil {
		return netip.Prefix{}, fmt.Errorf("client %q: want an address or a CIDR, such as 10.0.0.7, 10.0.0.0/8 or fd00::/64: %w", who, ErrInvalid)
	}
	if prefix.Addr().Is4In6() {
		return netip.Prefix{}, fmt.Errorf("client %q: is an IPv4 address in IPv6 notation; write it as IPv4, such as 10.0.0.0/8: %w", who, ErrInvalid)
	}
	if prefix != prefix.Masked() {
		return netip.Prefix{}, fmt.Errorf("client %q: has bits set after its prefix; did you mean %s?: %w", who, prefix.Masked(), ErrInvalid)
	}
	return prefix, nil
}
