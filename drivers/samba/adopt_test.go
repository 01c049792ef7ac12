package samba

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestAdoptACL(t *testing.T) {
	// list encodes identifiers with other bytes between them.
	list := func(sids ...string) (acl []byte) {
		for _, sid := range sids {
			parts := strings.Split(sid, "-")[3:]
			acl = append(acl, 0xff, 1, 1, byte(len(parts)), 0, 0, 0, 0, 0, 5)
			for _, part := range parts {
				n, err := strconv.ParseUint(part, 10, 32)
				if err != nil {
					t.Fatal(err)
				}
				acl = binary.LittleEndian.AppendUint32(acl, uint32(n))
			}
		}
		return acl
	}
	lost, own, ann := domainSID("lost"), domainSID("new"), fmt.Sprint("-", 2*cairn.LoginUID("ann")+1000)
	const foreign, system = "S-1-5-21-1-2-3-1104", "S-1-5-18"
	for name, c := range map[string]struct {
		owner     uint32
		acl, want []byte
	}{
		"user and group":  {cairn.LoginUID("ann"), list(lost+"-513", lost+ann, system, foreign), list(own+"-513", own+ann, system, foreign)},
		"same cluster":    {cairn.LoginUID("ann"), list(own + ann), list(own + ann)},
		"guest":           {guestUID, list(lost + "-501"), list(own + "-501")},
		"foreign guest":   {0, list(lost + "-501"), list(lost + "-501")},
		"truncated value": {cairn.LoginUID("ann"), list(lost + ann)[:27], list(lost + ann)[:27]},
	} {
		before := bytes.Clone(c.acl)
		if got := AdoptACL(c.acl, c.owner, "new"); !bytes.Equal(got, c.want) || !bytes.Equal(c.acl, before) {
			t.Errorf("%s: got %x, want %x", name, got, c.want)
		}
	}
}
