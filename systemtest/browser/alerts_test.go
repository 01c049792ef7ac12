package browser

import (
	"strings"

	"github.com/chromedp/chromedp"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/testkit/smtptest"
)

func (u dailyUser) testAlerts() {
	smtp := smtptest.Start(u.t, cairn.MailNoTLS)
	closeAfter := func(text string) {
		u.awaitText("dialog [role=status]", text)
		u.runActions(chromedp.Click(chromedp.CSS("dialog .buttons button")))
		u.awaitScript(`!document.querySelector('dialog')`) // The page removes it after the event "close".
	}
	u.goToPage("alerts")
	u.submit("Add mail", "cairn alert add ops --mail ann@example.com --smtp "+smtp.Address+" --tls none", "name", "ops", "to", "ann@example.com", "server", smtp.Address, "tls", "none")
	closeAfter("The alert is stored")
	u.awaitText("tbody", "ann@example.com", "active")
	u.checkAppearance("alerts")
	u.submit("Test alert ops", "cairn alert test ops")
	closeAfter("accepted the test")
	for !strings.Contains(smtp.Next(u.t).Body, "This is a test") {
		u.t.Log("a mail about a condition has arrived before the test")
	}
	url := "http://" + smtp.Address
	u.submit("Add a webhook", "cairn alert add ops --webhook "+url, "name", "ops", "url", url)
	closeAfter("whsec_")
	u.submit("Add Slack, Teams or ntfy", "cairn alert add ops --webhook-file FILE --format ntfy", "name", "ops", "format", "ntfy", "url", url+"/topic")
	closeAfter("The alert is stored")
	u.awaitText("tbody", "ntfy")
	u.perform("Remove alert ops", "cairn alert remove ops")
	u.awaitText("main", "There is no alert yet")
}
