package cairn_test

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestExpiryCondition(t *testing.T) {
	start := time.Unix(1e9, 0).UTC()
	for name, test := range map[string]struct {
		lifetime, age int // days
		want          cairn.Reason
	}{
		"31 days left":      {365, 334, ""},
		"29 days left":      {365, 336, cairn.ReasonCertificateExpiring},
		"expired":           {365, 366, cairn.ReasonCertificateExpired},
		"a third left":      {45, 30, ""},
		"temporary expired": {30, 31, ""},
	} {
		c, ok := cairn.ExpiryCondition(cairn.Ref{}, "user ann", start, start.AddDate(0, 0, test.lifetime), start.AddDate(0, 0, test.age))
		if c.Reason != test.want || ok != (test.want != "") {
			t.Errorf("%s: got %+v, want %q", name, c, test.want)
		}
	}
}
