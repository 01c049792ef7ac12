package node

import (
	"net/http"
	"net/http/httptest"
	"reflect"
	"testing"

	"github.com/cairn-storage/cairn/audit"
)

// TestRejectedWebDAVRequestsAreAudited checks that a rejected request is audited without its
// password or file name, and that a password challenge is not audited.
func TestRejectedWebDAVRequestsAreAudited(t *testing.T) {
	for _, test := range []struct {
		name, password string
		status         int
		want           *audit.Entry // only User and Outcome are set
	}{
		{"served", "s3cret", http.StatusOK, nil},
		{"asked for a password", "", http.StatusUnauthorized, nil},
		{"wrong password", "s3cret", http.StatusUnauthorized, &audit.Entry{User: "bob", Outcome: "Unauthenticated"}},
		{"no rule", "", http.StatusForbidden, &audit.Entry{Outcome: "PermissionDenied"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			entries := []audit.Entry{}
			files := auditWebDAV(nil, func(e audit.Entry) { entries = append(entries, e) }, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(test.status) }))
			r := httptest.NewRequest(http.MethodPut, "http://n1/shares/s1/salaries.txt", nil)
			if test.password != "" {
				r.SetBasicAuth("bob", test.password)
			}
			files.ServeHTTP(httptest.NewRecorder(), r)
			want := []audit.Entry{}
			if test.want != nil {
				want = append(want, audit.Entry{
					User: test.want.User, Address: "192.0.2.1", Via: "webdav", Call: "PUT",
					Resource: map[string]string{"share": "s1"}, Outcome: test.want.Outcome, Refused: true,
				})
			}
			if !reflect.DeepEqual(entries, want) {
				t.Errorf("got  %+v\nwant %+v", entries, want)
			}
		})
	}
}
