//! Finds or registers the cluster's account at the CA.

use instant_acme::{Account, NewAccount};

use super::{
    Config,
    error::{BINDING_REQUIRED, Error, problem_type},
    storage::Storage,
    transport::Transport,
};

/// Registering a known key returns its account, so this also recovers from a CA that has lost its accounts.
pub async fn register(config: &Config, transport: &Transport, storage: &Storage) -> Result<Account, Error> {
    let key = storage.account_key().await?;
    let email = format!("mailto:{}", config.email);
    let contact = [email.as_str()];
    let builder = || Account::builder_with_http(Box::new(transport.clone()));
    let (account, _) = match &config.external_account {
        None => builder().create_from_key(key, config.directory.clone()).await?,
        // A binding is often valid only once, so it is sent only if the key has no account.
        Some(binding) => match builder().from_key(key, config.directory.clone()).await {
            Err(error) if matches!(problem_type(&error), Some("accountDoesNotExist" | BINDING_REQUIRED)) => {
                let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
                // instant-acme binds only a key that it generates.
                let (account, credentials) =
                    builder().create(&new, config.directory.clone(), Some(&*binding.0)).await?;
                storage.replace_account_key(&rcgen::KeyPair::try_from(credentials.private_key())?).await?;
                return Ok(account);
            }
            result => result?,
        },
    };
    account.update_contacts(&contact).await?;
    Ok(account)
}
