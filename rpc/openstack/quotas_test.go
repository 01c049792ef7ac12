package openstack_test

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	quotaTestShare  = `{"share": {"size": 1, "share_proto": "WEBDAV"}}`
	quotaTestVolume = `{"volume": {"size": 1}}`
)

func (s *session) expectQuotaFields(request string, want map[string]string) {
	s.t.Helper()
	got := s.expect(200, request, "")
	for field, value := range want {
		if got.get(field) != value {
			s.t.Errorf("%s: got %s, want %s = %s", request, got.body, field, value)
		}
	}
}

func TestQuotasOfManilaAndCinderAreIndependent(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	c.admin.expect(200, "PUT /share/v2/quota-sets/ann", `{"quota_set": {"shares": 1, "gigabytes": "1", "share_networks": 0}}`)
	c.admin.expect(200, "PUT /volume/v3/os-quota-class-sets/default", `{"quota_class_set": {"volumes": 2}}`)
	ann.createVolume("one")
	ann.createShare("docs")
	ann.createVolume("two")
	ann.expect(413, "POST /share/v2/shares", quotaTestShare)
	ann.expect(413, "POST /volume/v3/volumes", quotaTestVolume)
	ann.expect(413, "POST /share/v2/share-networks", `{"share_network": {}}`)

	c.admin.expect(200, "DELETE /volume/v3/os-quota-sets/ann", "")
	ann.expectQuotaFields("GET /share/v2/quota-sets/ann/detail?user_id=ann", map[string]string{"quota_set.shares.limit": "1", "quota_set.gigabytes.in_use": "1"})
	ann.expectQuotaFields("GET /volume/v3/limits", map[string]string{"limits.absolute.maxTotalVolumes": "2", "limits.absolute.totalGigabytesUsed": "2"})
	ann.expect(403, "GET /share/v2/quota-sets/default", "")
	ann.expect(403, "GET /volume/v3/os-quota-sets/default", "")

	for name, body := range map[string]string{
		"below the usage": `{"shares": 0, "snapshots": 7}`,
		"unknown key":     `{"colour": 1, "snapshots": 7}`,
		"too large":       `{"gigabytes": 9007199254740993, "snapshots": 7}`,
		"no limit":        `{"force": true}`,
	} {
		if got := c.admin.do("PUT /share/v2/quota-sets/ann", `{"quota_set": `+body+`}`); got.status != 400 {
			t.Errorf("%s: got %d %s, want 400", name, got.status, got.body)
		}
	}
	ann.expectQuotaFields("GET /share/v2/quota-sets/ann", map[string]string{"quota_set.snapshots": "-1"})
}

func TestQuotaSetsShowWhatASharedLimitLeaves(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	_, err := c.api.Quotas().SetQuota(t.Context(), &pb.SetQuotaRequest{Project: "ann", Shares: proto.Int64(5), Bytes: proto.Int64(2 << 30)})
	c.must(err)
	ann.createShare("docs")
	ann.createVolume("db")
	ann.expectQuotaFields("GET /share/v2/quota-sets/ann", map[string]string{"quota_set.shares": "4", "quota_set.gigabytes": "1"})
	ann.expect(413, "POST /share/v2/shares", quotaTestShare)

	c.admin.expect(200, "PUT /share/v2/quota-sets/ann", `{"quota_set": {"gigabytes": 9}}`)
	ann.createShare("more")
	ann.expectQuotaFields("GET /volume/v3/os-quota-sets/ann", map[string]string{"quota_set.volumes": "3", "quota_set.gigabytes": "2"})
}

func TestDisabledServiceFreezesItsPool(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	const list = "GET /volume/v3/os-services?binary=cinder-volume"
	host := c.admin.expect(200, list, "").get("services.0.host")
	expectFrozen := func(want bool) {
		t.Helper()
		response, err := c.api.Pools().ListPools(t.Context(), &pb.ListPoolsRequest{})
		if err != nil || response.GetPools()[0].GetFrozen() != want {
			t.Fatalf("pools: %v, %v, want frozen=%t", response, err, want)
		}
	}
	c.admin.expect(200, "PUT /volume/v3/os-services/disable-log-reason", `{"host": "`+host+`", "binary": "cinder-volume", "disabled_reason": "new disk"}`)
	expectFrozen(true)
	c.admin.expectQuotaFields(list, map[string]string{"services.0.status": "disabled", "services.0.disabled_reason": "new disk"})
	c.admin.expectQuotaFields("GET /share/v2/scheduler-stats/pools", map[string]string{"pools.#": "0"})
	c.admin.expect(200, "PUT /share/v2/services/enable", `{"host": "`+host+`", "binary": "manila-share"}`)
	expectFrozen(false)
	c.admin.expectQuotaFields(list, map[string]string{"services.0.status": "enabled", "services.0.disabled_reason": "null"})
}
