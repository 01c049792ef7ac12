package lvm

import (
	"fmt"
	"testing"
)

func TestHasAllData(t *testing.T) {
	const good, missing, rebuilding, inactive = "iwi-aor---", "Iwi-aor-p-", "Iwi-aor---", "Iwi---r---"
	for name, tt := range map[string]struct {
		layout string
		images []string
		want   bool
	}{
		"linear":                {"linear", nil, false},
		"stripes":               {"raid,raid0", []string{good, missing}, false},
		"one of two mirrors":    {"raid,raid1", []string{good, missing}, true},
		"inactive mirror":       {"raid,raid1", []string{inactive, missing}, true},
		"two of three mirrors":  {"raid,raid1", []string{missing, good, missing}, true},
		"all mirrors":           {"raid,raid1", []string{missing, missing}, false},
		"source of a rebuild":   {"raid,raid1", []string{missing, rebuilding}, false},
		"one disk of RAID 5":    {"raid,raid5,raid5_ls", []string{good, good, missing}, true},
		"two disks of RAID 5":   {"raid,raid5,raid5_ls", []string{good, missing, missing}, false},
		"two disks of RAID 6":   {"raid,raid6,raid6_zr", []string{good, good, good, missing, missing}, true},
		"one mirror of RAID 10": {"raid,raid10", []string{good, good, missing, missing}, false},
	} {
		all := components{"v": {Name: "v", Layout: tt.layout, Attributes: "Rwi-aor-p-"}}
		for i, attributes := range tt.images {
			all[fmt.Sprint("v_rimage_", i)] = component{Name: "image", Attributes: attributes}
			all[fmt.Sprint("v_rmeta_", i)] = component{Name: "metadata", Attributes: "e" + attributes[1:]}
		}
		if got := all.hasAllData("v"); got != tt.want || all.hasAllData("unlisted") {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
