//! Invents the lines of logs. The same arguments give the same bytes.

use std::net::Ipv4Addr;

use anyhow::Result;

const BROWSER: &str = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/131.0.0.0 Safari/537.36";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Parts A, H and Z of the audit log. It has only attacks.
    ModSecurity,
    AwsWaf,
    /// The dataset `http_requests` of Logpush.
    Cloudflare,
    /// The stock log of nginx.
    Combined,
    /// The same with the site before the client.
    CombinedWithSite,
}

/// What a line is about.
pub(crate) struct Request<'r> {
    /// Differs for all requests of a log.
    pub(crate) number: u32,
    pub(crate) site: &'r str,
    pub(crate) client: Ipv4Addr,
    pub(crate) at_ms: i64,
    pub(crate) is_attack: bool,
}

/// One of 131,072 addresses in the network that is reserved for benchmarks.
pub(crate) fn address(number: u32) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(Ipv4Addr::new(198, 18, 0, 0)) | number & 0x1_ffff)
}

impl Request<'_> {
    /// The line, with its line break.
    pub(crate) fn line(&self, format: Format) -> Result<String> {
        let line = match format {
            Format::ModSecurity => self.of_modsecurity(),
            Format::AwsWaf => self.of_aws_waf(),
            Format::Cloudflare => self.of_cloudflare(),
            Format::Combined => self.of_nginx()?,
            Format::CombinedWithSite => format!("{} {}", self.site, self.of_nginx()?),
        };
        Ok(line + "\n")
    }

    fn path(&self) -> String {
        format!("/item/{}", self.number % 4_999)
    }

    fn status(&self) -> u16 {
        if self.is_attack { 403 } else { 200 }
    }

    fn of_nginx(&self) -> Result<String> {
        let Self { site, client, .. } = self;
        let time = jiff::Timestamp::from_millisecond(self.at_ms)?;
        Ok(format!(
            r#"{client} - - [{time}] "GET {path} HTTP/1.1" {status} 5120 "https://{site}/" "{BROWSER}""#,
            time = time.strftime("%d/%b/%Y:%H:%M:%S +0000"),
            path = self.path(),
            status = self.status(),
        ))
    }

    fn of_modsecurity(&self) -> String {
        const DETAILS: &str = concat!(
            r#""match":"detected SQLi using libinjection.","reference":"v8,11","lineNumber":"46","severity":"2","#,
            r#""file":"/usr/share/modsecurity-crs/rules/REQUEST-942-APPLICATION-ATTACK-SQLI.conf","ver":"OWASP_CRS/3.3.4","rev":"","#,
            r#""data":"Matched Data: s&1c found within ARGS:q: 1' or 1=1--","tags":["application-multi","attack-sqli"],"#,
            r#""maturity":"0","accuracy":"0""#,
        );
        format!(
            concat!(
                r#"{{"transaction":{{"client_ip":"{client}","time_stamp":"Thu Jan  1 00:00:00 2026","server_id":"{server:040}","#,
                r#""client_port":0,"host_ip":"192.0.2.1","host_port":443,"unique_id":"{site} {at_ms} {number:032x}","#,
                r#""request":{{"method":"GET","http_version":1.1,"uri":"{path}?q=1'%20or%201=1--"}},"response":{{"http_code":403}},"#,
                r#""producer":{{"modsecurity":"ModSecurity v3.0.9 (Linux)","connector":"ModSecurity-nginx v1.0.3","#,
                r#""secrules_engine":"Enabled"}},"#,
                r#""messages":[{{"message":"SQL Injection Attack Detected","details":{{"ruleId":"942100",{details}}}}},"#,
                r#"{{"message":"Inbound Anomaly Score Exceeded","details":{{"ruleId":"949110",{details}}}}}]}}}}"#,
            ),
            client = self.client,
            server = 0,
            site = self.site,
            at_ms = self.at_ms,
            number = self.number,
            path = self.path(),
            details = DETAILS,
        )
    }

    fn of_aws_waf(&self) -> String {
        const NO_OTHER_MATCH: &str =
            r#""nonTerminatingMatchingRules":[],"excludedRules":null,"customerConfig":null"#;
        const HEADERS: &str = concat!(
            r#"{"name":"accept","value":"text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"},"#,
            r#"{"name":"accept-language","value":"en-GB,en;q=0.9"},{"name":"accept-encoding","value":"gzip, deflate, br"},"#,
            r#"{"name":"referer","value":"https://www.example.com/"},{"name":"sec-fetch-site","value":"same-origin"},"#,
            r#"{"name":"sec-fetch-mode","value":"navigate"},{"name":"sec-ch-ua","value":"\"Chromium\";v=\"131\""}"#,
        );
        let mut decision = r#""terminatingRuleId":"Default_Action","terminatingRuleType":"REGULAR","action":"ALLOW""#;
        let mut rule = "null";
        if self.is_attack {
            decision = r#""terminatingRuleId":"AWS-AWSManagedRulesSQLiRuleSet","terminatingRuleType":"MANAGED_RULE_GROUP","action":"BLOCK""#;
            rule = r#"{"ruleId":"SQLi_QUERYARGUMENTS","action":"BLOCK","ruleMatchDetails":null}"#;
        }
        format!(
            concat!(
                r#"{{"timestamp":{at_ms},"formatVersion":1,"#,
                r#""webaclId":"arn:aws:wafv2:eu-west-1:000000000000:regional/webacl/example/00000000-0000-0000-0000-000000000000","#,
                r#"{decision},"terminatingRuleMatchDetails":[],"httpSourceName":"ALB","#,
                r#""httpSourceId":"000000000000-app/example/0000000000000000","ruleGroupList":["#,
                r#"{{"ruleGroupId":"AWS#AWSManagedRulesAmazonIpReputationList","terminatingRule":null,{no_other_match}}},"#,
                r#"{{"ruleGroupId":"AWS#AWSManagedRulesCommonRuleSet","terminatingRule":null,{no_other_match}}},"#,
                r#"{{"ruleGroupId":"AWS#AWSManagedRulesSQLiRuleSet","terminatingRule":{rule},{no_other_match}}}],"#,
                r#""rateBasedRuleList":[],"nonTerminatingMatchingRules":[],"requestHeadersInserted":null,"responseCodeSent":null,"#,
                r#""httpRequest":{{"clientIp":"{client}","country":"DE","#,
                r#""headers":[{{"name":"host","value":"{site}"}},{{"name":"user-agent","value":"{browser}"}},{headers}],"#,
                r#""uri":"{path}","args":"page=1","httpVersion":"HTTP/2.0","httpMethod":"GET","requestId":"1-{number:032x}"}},"#,
                r#""ja3Fingerprint":"{fingerprint:032}"}}"#,
            ),
            at_ms = self.at_ms,
            decision = decision,
            no_other_match = NO_OTHER_MATCH,
            rule = rule,
            client = self.client,
            site = self.site,
            browser = BROWSER,
            headers = HEADERS,
            path = self.path(),
            number = self.number,
            fingerprint = 0,
        )
    }

    fn of_cloudflare(&self) -> String {
        const BLOCKED: &str = concat!(
            r#""SecurityAction":"block","SecurityActions":["block"],"SecurityRuleDescription":"SQLi - Comment","#,
            r#""SecurityRuleID":"abababababababababababababababab","SecuritySources":["firewallManaged"],"WAFAttackScore":5"#,
        );
        const PASSED: &str = concat!(
            r#""SecurityAction":"","SecurityActions":[],"SecurityRuleDescription":"","#,
            r#""SecurityRuleID":"","SecuritySources":[],"WAFAttackScore":90"#,
        );
        format!(
            concat!(
                r#"{{"CacheCacheStatus":"dynamic","CacheResponseBytes":51200,"CacheResponseStatus":200,"ClientASN":64496,"#,
                r#""ClientCountry":"de","ClientDeviceType":"desktop","ClientIP":"{client}","ClientIPClass":"noRecord","#,
                r#""ClientRequestBytes":2048,"ClientRequestHost":"{site}","ClientRequestMethod":"GET","ClientRequestPath":"{path}","#,
                r#""ClientRequestProtocol":"HTTP/2","ClientRequestReferer":"https://www.example.com/","ClientRequestScheme":"https","#,
                r#""ClientRequestURI":"{path}?page=1","ClientRequestUserAgent":"{browser}","ClientSSLCipher":"AEAD-AES128-GCM-SHA256","#,
                r#""ClientSSLProtocol":"TLSv1.3","ClientSrcPort":51234,"EdgeColoCode":"FRA","EdgeEndTimestamp":{at_ms}900000,"#,
                r#""EdgeResponseBytes":51200,"EdgeResponseContentType":"text/html","EdgeResponseStatus":{status},"#,
                r#""EdgeStartTimestamp":{at_ms}000000,"EdgeTimeToFirstByteMs":120,"OriginIP":"192.0.2.1","OriginResponseStatus":200,"#,
                r#""RayID":"{number:016x}",{security},"ZoneName":"example.com"}}"#,
            ),
            client = self.client,
            site = self.site,
            path = self.path(),
            browser = BROWSER,
            at_ms = self.at_ms,
            status = self.status(),
            number = self.number,
            security = if self.is_attack { BLOCKED } else { PASSED },
        )
    }
}
