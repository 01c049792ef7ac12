package server

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestVolumeExtraSpecsAreValidated checks that the extra specs of volume types are validated when
// the type is created.
func TestVolumeExtraSpecsAreValidated(t *testing.T) {
	for _, c := range []struct {
		format, key, value string
		stored, refusal    string
	}{
		{"block", "multiattach", "<is> True", "true", ""},
		{"block", "reattach", "auto", "auto", ""},
		{"block", "total_iops_sec", "500", "500", ""},
		{"block", "total_bytes_sec", "50MiB", "50MiB", ""},
		{"block", "consumer", "front-end", "front-end", ""},
		{"block", "sector_size", "4096", "4096", ""},
		{"block", "sector_size", "1024", "", "want 512 or 4096"},
		{"block", "consumer", "both", "", "want front-end or back-end"},
		{"block", "multiattach", "yes", "", "want true or false"},
		{"block", "total_iops_sec", "0", "", "such as 500"},
		{"block", "total_iops_sec", "many", "", "such as 500"},
		{"block", "total_bytes_sec", "-1", "", "such as 100MiB"},
		{"block", "total_iops", "5", "", "total_iops_sec"},
		{"files", "total_iops_sec", "500", "", "is for volumes"},
	} {
		row, err := parseShareType(&pb.ShareType{Name: "t", Format: c.format, Specs: map[string]string{c.key: c.value}})
		if c.refusal == "" && (err != nil || row.Specs[c.key] != c.stored) {
			t.Errorf("%s=%s: %v, %v", c.key, c.value, row.Specs, err)
		}
		if c.refusal != "" && (!errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), c.refusal)) {
			t.Errorf("%s=%s for %s: %v, want %q", c.key, c.value, c.format, err, c.refusal)
		}
	}
}
