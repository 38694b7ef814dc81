import{o as n,a as i,a3 as c,ad as m}from"./index-CpV4a_bw.js";function l({text:o,run:t,done:a,...s}){n(i(c,{...s,onSubmit:async()=>{await t(),a&&m(a)},children:i("p",{children:o})}))}export{l as c};
