package nodedomain

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestParseNameServers(t *testing.T) {
	got := parseNameServers("# nameserver 10.0.0.1\nnameserver 10.0.0.2 # first\nnameserver\nnameserver fe80::1%eth0\nsearch 10.0.0.3\nnameserver\tfd00::2")
	if want := []string{"10.0.0.2", "fd00::2"}; !slices.Equal(got, want) {
		t.Errorf("got %q; want %q", got, want)
	}
}

func TestPasswordLosesOnlyItsLineBreak(t *testing.T) {
	s := Settings{PasswordFile: filepath.Join(t.TempDir(), "password")}
	if err := os.WriteFile(s.PasswordFile, []byte(" a b \r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := s.readPassword(); got != " a b " || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}
