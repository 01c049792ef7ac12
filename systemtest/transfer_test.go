package systemtest

import (
	"testing"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestTransferShareToProject transfers a share to another project while a client uses it.
func TestTransferShareToProject(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("one"))
	c.mustRun(nil, "snapshot", "create", "docs", "s")
	c.mustRun(nil, "share", "transfer", "docs", "--cancel")
	var old, offer cairnv1.OfferShareResponse
	c.mustRun(&old, "share", "transfer", "docs")
	c.mustRun(&offer, "share", "transfer", "docs", "--ttl", "1h")
	c.runCLI("share", "accept", old.GetKey(), "--project", "team").expectFailure(t, 1, "key")
	var share cairnv1.Share
	c.mustRun(&share, "share", "accept", offer.GetKey(), "--project", "team", "--as", "theirs")
	if share.GetId() != docs.GetId() || share.GetProject() != "team" || share.GetName() != "theirs" {
		t.Errorf("unexpected share after the transfer: %v", &share)
	}
	if got := c.getFile(docs, "file"); string(got) != "one" {
		t.Errorf("the existing client reads %q", got)
	}
	c.runCLI("share", "show", "docs").expectFailure(t, exitNotFound, "docs")
	c.mustRun(nil, "snapshot", "show", "theirs", "s", "--project", "team")
	c.runCLI("share", "accept", offer.GetKey()).expectFailure(t, 1, "key")
}

// TestCloneCanBeGivenToAnotherProject gives another project only the content of a snapshot, by
// transferring a share or volume created from it. The source can be deleted afterwards.
func TestCloneCanBeGivenToAnotherProject(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("then"))
	c.mustRun(nil, "volume", "create", "db", "--size", "8MiB")
	for _, one := range []struct{ kind, name string }{{"share", "docs"}, {"volume", "db"}} {
		c.mustRun(nil, "snapshot", "create", one.kind+"/"+one.name, "monday")
		c.mustRun(nil, one.kind, "create", "for-audit", "--from-snapshot", one.name+"/monday")
		if one.kind == "share" {
			c.putFile(docs, "file", []byte("now"))
		}
		var offer cairnv1.OfferShareResponse
		c.mustRun(&offer, one.kind, "transfer", "for-audit")
		var given cairnv1.Share
		c.mustRun(&given, one.kind, "accept", offer.GetKey(), "--project", "audit", "--as", one.name)
		c.mustRun(nil, "snapshot", "delete", one.kind+"/"+one.name, "monday")
		c.mustRun(nil, one.kind, "delete", one.name, "--yes")
		if given.GetProject() != "audit" || given.GetName() != one.name {
			t.Errorf("unexpected share after the transfer: %v", &given)
		}
	}
	c.mustRun(nil, "access", "allow", "docs", "ip", "127.0.0.0/8", "ro", "--project", "audit")
	var share cairnv1.Share
	c.mustRun(&share, "share", "show", "docs", "--project", "audit")
	w, err := c.newRawDAVClient(share.GetLocations()[0].GetUrl())
	c.mustSucceed(err)
	defer w.http.CloseIdleConnections()
	if got, err := w.getFile(t.Context(), "file"); err != nil || string(got) != "then" {
		t.Errorf("the other project reads %q, %v", got, err)
	}
}
