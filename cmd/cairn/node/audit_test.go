package node

import (
	"net/http"
	"net/http/httptest"
	"reflect"
	"testing"

	"github.com/cairn-storage/cairn/audit"
)

// TestAuditFiles: a client that is refused is told of, without its password and the name of its file; one that is asked for a password is not.
func TestAuditFiles(t *testing.T) {
	for _, test := range []struct {
		name, password string
		status         int
		want           *audit.Entry // its user and outcome
	}{
		{"served", "s3cret", http.StatusOK, nil},
		{"asked for a password", "", http.StatusUnauthorized, nil},
		{"wrong password", "s3cret", http.StatusUnauthorized, &audit.Entry{User: "bob", Outcome: "Unauthenticated"}},
		{"no rule", "", http.StatusForbidden, &audit.Entry{Outcome: "PermissionDenied"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			told := []audit.Entry{}
			files := auditFiles(nil, func(e audit.Entry) { told = append(told, e) }, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(test.status) }))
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
			if !reflect.DeepEqual(told, want) {
				t.Errorf("got  %+v\nwant %+v", told, want)
			}
		})
	}
}
