package filecopy

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func oldSID(rid uint32) string {
	return string(binary.LittleEndian.AppendUint32([]byte("\x01\x05\x00\x00\x00\x00\x00\x05\x15\x00\x00\x00"+strings.Repeat("\x07\x00\x00\x00", 3)), rid))
}

func TestAccessListsNeverOpen(t *testing.T) {
	const ann, bob, cy, stranger, sales, finance, unknown = 1, 2, 3, 9, 11, 12, 19
	project := Project{
		Cluster: "c", Users: map[string]uint32{"ann": cairn.LoginUID("ann"), "bob": cairn.LoginUID("bob"), "cy": cairn.LoginUID("cy")},
		Groups: map[string][]uint32{"sales": {cairn.LoginUID("ann"), cairn.LoginUID("bob")}, "finance": {cairn.LoginUID("bob"), cairn.LoginUID("cy")}},
	}
	target := &pb.ImportTarget{
		Users:  map[string]string{"1": "Ann", "2": "bob", "3": "cy", "S-1-5-21-7-7-7-1": "ann"},
		Groups: map[string]string{"11": "sales", "12": "finance", "S-1-5-21-7-7-7-11": "sales"},
	}
	dir := func(mode, uid, gid uint32) *pb.FileEntry {
		return &pb.FileEntry{Mode: unix.S_IFDIR | mode, Uid: uid, Gid: gid, Attributes: map[string][]byte{}}
	}
	file := func(mode, uid, gid uint32, acl ...posixEntry) *pb.FileEntry {
		e := &pb.FileEntry{Mode: unix.S_IFREG | mode, Uid: uid, Gid: gid, Attributes: map[string][]byte{}}
		if acl != nil {
			e.Attributes[accessACL], _ = binary.Append([]byte{2, 0, 0, 0}, binary.LittleEndian, acl)
		}
		return e
	}
	listed := func(mode uint32, entries ...samba.ListEntry) *pb.FileEntry {
		e := file(mode, ann, sales)
		e.Attributes[samba.ListAttribute] = samba.List{Owner: oldSID(ann), Group: oldSID(sales), Entries: entries}.Encode()
		return e
	}
	allow := func(sid string, rights uint32) samba.ListEntry { return samba.ListEntry{SID: sid, Rights: rights} }
	open := dir(0o755, 0, 0)
	for name, test := range map[string]struct {
		parent, file  *pb.FileEntry
		want, warning string
	}{
		"open file":             {open, file(0o644, ann, sales), "ann:rw bob:r cy:r", ""},
		"group's file":          {open, file(0o660, cy, sales), "ann:rw bob:rw cy:rw", ""},
		"in a private folder":   {dir(0o700, ann, sales), file(0o666, bob, sales), "ann:rw bob: cy:", ""},
		"in another group's":    {dir(0o770, 0, finance), file(0o660, 0, sales), "ann: bob:rw cy:", ""},
		"in an unknown group's": {dir(0o770, 0, unknown), file(0o664, ann, sales), "ann: bob: cy:", "group 19"},
		"unknown owner":         {open, file(0o600, stranger, sales), "ann: bob: cy:", "user 9"},
		"group is locked out":   {open, file(0o604, ann, finance), "ann:rw bob: cy:", "fewer rights"},
		"user is locked out":    {open, file(0o660, 0, sales, posixEntry{tagUser, 4, bob}, posixEntry{tagOwnGroup, 6, 0}, posixEntry{tagMask, 6, 0}), "ann:r bob:r cy:", "fewer rights"},
		"mask":                  {open, file(0o640, ann, sales, posixEntry{tagUser, 6, cy}, posixEntry{tagOwnGroup, 0, 0}, posixEntry{tagMask, 4, 0}), "ann:rw bob: cy:r", ""},
		"Windows list":          {open, listed(0o666, allow(oldSID(sales), rightsRead), allow(oldSID(stranger), rightsFull)), "ann:r bob:r cy:", "S-1-5-21-7-7-7-9"},
		"denial":                {open, listed(0o666, samba.ListEntry{Type: typeDeny, SID: oldSID(sales), Rights: 2}, allow(everyone, rightsFull)), "ann:r bob:r cy:rw", ""},
		"unknown denial":        {open, listed(0o666, samba.ListEntry{Type: typeDeny, SID: oldSID(stranger), Rights: 2}, allow(everyone, 1<<28)), "ann:r bob:r cy:r", "denial"},
		"list in a closed one":  {dir(0o750, 0, finance), listed(0o666, allow(everyone, rightsFull)), "ann: bob:rw cy:rw", "closed directory"},
		"list of a private one": {open, listed(0o600, allow(everyone, rightsFull)), "ann:rw bob: cy:", ""},
	} {
		t.Run(name, func(t *testing.T) {
			var warnings string
			m := newMapper(project, target, func(_, format string, args ...any) { warnings += fmt.Sprintf(format+"\n", args...) })
			parent := dir(test.parent.GetMode(), test.parent.GetUid(), test.parent.GetGid())
			scope, err := m.convert("dir", parent, nil)
			if err == nil {
				_, err = m.convert("dir/file", test.file, scope)
			}
			list, ok := samba.ParseList(test.file.GetAttributes()[samba.ListAttribute])
			if err != nil || !ok {
				t.Fatalf("no list: %v", err)
			}
			var got []string
			for _, user := range []string{"ann", "bob", "cy"} {
				var allowed, denied uint32
				for _, e := range list.Entries {
					if !m.covers(e.SID, samba.UserSID("c", project.Users[user])) {
						continue
					}
					if e.Type == typeAllow {
						allowed |= e.Rights &^ denied
					} else {
						denied |= e.Rights
					}
				}
				got = append(got, user+":"+[]string{"", "r", "w", "rw"}[allowed&3])
			}
			if strings.Join(got, " ") != test.want || !strings.Contains(warnings, test.warning) || test.warning == "" && warnings != "" {
				t.Errorf("access %q, want %q; warnings %q, want %q", got, test.want, warnings, test.warning)
			}
		})
	}
}

func TestListsOfMounts(t *testing.T) {
	// A descriptor with the owner S-1-1-0, no group, and one entry that lets Everyone read.
	raw := "\x01\x00\x04\x80\x14\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x20\x00\x00\x00" + everyone +
		"\x02\x00\x1c\x00\x01\x00\x00\x00" + "\x00\x00\x14\x00\x01\x00\x00\x00" + everyone
	value := samba.WrapDescriptor([]byte(raw))
	if list, _ := samba.ParseList(value); list.Owner != everyone || list.Group != "" || !isOpenList(value) {
		t.Errorf("list of an SMB mount = %+v", list)
	}
	entry := strings.Repeat("\x00", 15)
	for acl, want := range map[string]bool{entry + "\x06OWNER@\x00\x00": true, entry + "\x06OWNER@\x00\x00" + entry + "\x041000": false, entry + "\x06OWN": false} {
		if got := isModeOnly([]byte("\x00\x00\x00\x01" + acl)); got != want {
			t.Errorf("isModeOnly(%q) = %t", acl, got)
		}
	}
}
