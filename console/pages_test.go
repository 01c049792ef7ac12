package console

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestOpenPagesAreLimited(t *testing.T) {
	c := newTestConsole(t, "key")
	open := func(user string, n int) (release func()) {
		for range n {
			var err error
			if release, err = c.pages.reservePageSlot(user); err != nil {
				t.Fatal(err)
			}
		}
		return release
	}
	release := open(ann.User, maxPagesPerUser)
	value, err := c.encodeSession(newSession(ann, time.Now()))
	if err != nil {
		t.Fatal(err)
	}
	request, response := httptest.NewRequest(http.MethodGet, Path+"live", nil), httptest.NewRecorder()
	request.AddCookie(&http.Cookie{Name: cookieName, Value: value})
	if c.ServeHTTP(response, request); response.Code != http.StatusServiceUnavailable {
		t.Errorf("a page beyond the user's limit: %d", response.Code)
	}
	for i := range maxPages - maxPagesPerUser {
		open(fmt.Sprint(i), 1)
	}
	if _, err := c.pages.reservePageSlot("bob"); !errors.Is(err, cairn.ErrBusy) {
		t.Errorf("a page beyond the node's limit: %v", err)
	}
	release()
	open(ann.User, 1)
}

func TestOneUserCannotTakeAllLoginLinks(t *testing.T) {
	c := newTestConsole(t, "key")
	for i := range maxLoginsPerUser + 1 {
		if _, _, err := c.CreateLogin(ann); errors.Is(err, cairn.ErrBusy) != (i == maxLoginsPerUser) {
			t.Fatalf("link %d: %v", i, err)
		}
	}
	if _, _, err := c.CreateLogin(Person{User: "bob"}); err != nil {
		t.Error(err)
	}
}
