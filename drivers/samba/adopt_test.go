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
	// encodeACL encodes SIDs with filler bytes between them.
	encodeACL := func(sids ...string) (acl []byte) {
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
		"user and group":  {cairn.LoginUID("ann"), encodeACL(lost+"-513", lost+ann, system, foreign), encodeACL(own+"-513", own+ann, system, foreign)},
		"same cluster":    {cairn.LoginUID("ann"), encodeACL(own + ann), encodeACL(own + ann)},
		"guest":           {guestUID, encodeACL(lost + "-501"), encodeACL(own + "-501")},
		"foreign guest":   {0, encodeACL(lost + "-501"), encodeACL(lost + "-501")},
		"truncated value": {cairn.LoginUID("ann"), encodeACL(lost + ann)[:27], encodeACL(lost + ann)[:27]},
	} {
		before := bytes.Clone(c.acl)
		if got := AdoptACL(c.acl, c.owner, "new"); !bytes.Equal(got, c.want) || !bytes.Equal(c.acl, before) {
			t.Errorf("%s: got %x, want %x", name, got, c.want)
		}
	}
}
