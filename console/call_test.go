package console

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
)

// emptyAPI responds to every call with an empty message.
type emptyAPI struct{ grpc.ClientConnInterface }

func (emptyAPI) Invoke(context.Context, string, any, any, ...grpc.CallOption) error { return nil }

func TestCallOutlastsWriteDeadlineOfServer(t *testing.T) {
	c := newTestConsole(t, "key")
	c.config.Connect = func(Person, string) grpc.ClientConnInterface { return emptyAPI{} }
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := http.NewResponseController(w).SetWriteDeadline(time.Unix(1, 0)); err != nil {
			t.Error(err)
		}
		c.ServeHTTP(w, r)
	}))
	defer server.Close()

	cookie, err := c.encodeSession(newSession(ann, time.Now()))
	if err != nil {
		t.Fatal(err)
	}
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+Path+"call", strings.NewReader(`{"call":"BackupService/DeleteBackup"}`))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Sec-Fetch-Site", "same-origin")
	request.AddCookie(&http.Cookie{Name: cookieName, Value: cookie})
	response, err := server.Client().Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if body, err := io.ReadAll(response.Body); err != nil || !strings.Contains(string(body), `"answer"`) {
		t.Errorf("got %s, %v", body, err)
	}
}
