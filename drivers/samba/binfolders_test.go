package samba_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

// awaitInBin waits until an entry of alice's bin matches the pattern, and has the permissions.
func (s *testShare) awaitInBin(pattern string, permissions os.FileMode) {
	s.Helper()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for timeout := time.After(30 * time.Second); ; {
		paths, err := filepath.Glob(filepath.Join(s.spec.Root, "#deleted", "alice", pattern))
		must(s.T, err)
		for _, path := range paths {
			if info, err := os.Stat(path); err == nil && info.Mode()&permissions == permissions {
				return
			}
		}
		select {
		case <-ticker.C:
		case <-timeout:
			s.Fatalf("the bin has no %s with the permissions %v", pattern, permissions)
		}
	}
}

func TestRecycleBinFreesNames(t *testing.T) {
	s := newTestShare(t)
	s.spec.SMB.RecycleDays, s.spec.Size = 7, 1<<30
	s.mustExport(s.spec)
	alice, long := s.mountAs("alice"), strings.Repeat("日", 83)+".txt"
	write := func(name string) error { return alice.WriteFile(name, nil, 0o666) }
	must(t, errors.Join(write("a"), alice.Remove("a"), alice.Mkdir("a", 0o777), write(`a\f`)))
	must(t, errors.Join(alice.Mkdir("b", 0o777), write(`b\f`), alice.RemoveAll("b"), write("b")))
	must(t, errors.Join(write(long), alice.Remove(long)))
	for _, pattern := range []string{"Copy * of a", "Copy * of b/f", "Copy * of 日*.txt"} {
		s.awaitInBin(pattern, 0)
	}
	for _, name := range []string{"a/f", "b"} {
		must(t, alice.Remove(name))
		s.awaitInBin(name, 0)
	}
}

func TestFolderFromRecycleBinHasItsRights(t *testing.T) {
	s := newOfficeShare(t)
	if s == nil {
		return
	}
	s.spec.SMB.RecycleDays, s.spec.Size = 7, 1<<30
	s.setRules(officeRule("alice", cairn.AccessRW, "sales"), officeRule("bob", cairn.AccessRW, "sales"), officeRule("carl", cairn.AccessRW))
	asAlice := func(commands string) { s.expect("", "alice", "smbclient", "-c", commands) }
	asAlice("mkdir open; put /etc/hostname open/f; mkdir offers; put /etc/hostname stray")
	s.expect("", "alice", "smbcacls", "offers", "-S", "ACL:sales:ALLOWED/OI|CI/CHANGE")
	asAlice("mkdir offers/old; put /etc/hostname offers/old/f; rename stray offers/old/stray; mkdir offers/new; put /etc/hostname offers/new/f")

	// Whether or not it has its list yet, a folder is never open.
	asAlice("mkdir offers/quick; put /etc/hostname offers/quick/f; deltree offers/quick; rename #deleted/alice/offers/quick quick; put /etc/hostname quick/g")
	s.expect(denied, "carl", "smbclient", "-c", "get quick/g -")

	asAlice("deltree open; deltree offers")
	for _, name := range []string{"open", "offers/old", "offers/new", "offers"} {
		s.awaitInBin(name, 0o777)
	}
	s.expect(denied, "bob", "smbclient", "-c", "get #deleted/alice/open/f -")
	asAlice("rename #deleted/alice/open open; rename #deleted/alice/offers offers")
	s.expect("", "carl", "smbclient", "-c", "get open/f -; put /etc/hostname open/his; rename open/f open/g")
	s.expect("", "bob", "smbclient", "-c", "ls offers/new/*; get offers/new/f -; put /etc/hostname offers/new/his; get offers/old/f -; ls offers/old/*; ls offers/*")
	for _, folder := range []string{"offers", "offers/old", "offers/new"} {
		asAlice("put /etc/hostname " + folder + "/later")
		for _, command := range []string{"ls " + folder + "/*", "get " + folder + "/later -", "put /etc/hostname " + folder + "/evil"} {
			s.expect(denied, "carl", "smbclient", "-c", command)
		}
	}
	s.expect(denied, "carl", "smbcacls", "offers/new", "-C", "carl")
}
