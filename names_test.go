package cairn

import (
	"errors"
	"strings"
	"testing"
)

func TestCheckName(t *testing.T) {
	for _, name := range []string{"a", "A9", "a-b_c.d", "0", "a..b", strings.Repeat("x", MaxNameLength)} {
		if err := CheckName("share", name); err != nil {
			t.Errorf("%q: %v", name, err)
		}
	}
	for _, name := range []string{
		"", ".", "..", "-a", "_a", ".a", "a/b", "../a", "a b", "a\nb", "a\x00", "ä", "a\u202eb", "\xff", strings.Repeat("x", MaxNameLength+1), strings.Repeat("x", 10_000), "a:b", "a%b",
	} {
		err := CheckName("share", name)
		if !errors.Is(err, ErrInvalid) {
			t.Fatalf("CheckName(%q) = %v, want %v", name, err, ErrInvalid)
		}
		if text := err.Error(); len(text) > 250 || strings.ContainsAny(text, "\n\x00") || !strings.HasPrefix(text, "share name") {
			t.Errorf("CheckName(%.40q) = %q, want a short single-line message", name, text)
		}
	}
}

func TestParseClient(t *testing.T) {
	for who, want := range map[string]string{
		"10.0.0.7": "10.0.0.7/32", "10.0.0.0/8": "10.0.0.0/8", "0.0.0.0/0": "0.0.0.0/0", "::1": "::1/128", "fd00::/64": "fd00::/64",
		"FD00:0:0::1": "fd00::1/128", "::ffff:10.0.0.7": "10.0.0.7/32", "10.0.0.7/32": "10.0.0.7/32",
	} {
		if got, err := ParseClient(who); err != nil || got.String() != want {
			t.Errorf("%s: %s, %v, want %s", who, got, err, want)
		}
	}
	for _, who := range []string{"", "10.0.0", "10.0.0.7/33", "10.0.0.7/8", "fd00::1/64", "host", "10.0.0.1-10.0.0.9", "fe80::1%eth0", "010.0.0.1", "10.0.0.0/08", " 10.0.0.1", "::ffff:10.0.0.0/104"} {
		if got, err := ParseClient(who); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: %s, %v, want %v", who, got, err, ErrInvalid)
		}
	}
}
