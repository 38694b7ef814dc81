import{o as n,a as i,U as c,a3 as m}from"./index-Mkfgvd1j.js";function l({text:o,run:t,done:a,...s}){n(i(c,{...s,onSubmit:async()=>{await t(),a&&m(a)},children:i("p",{children:o})}))}export{l as c};
